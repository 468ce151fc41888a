//! Commands about connections.

use super::common::{
    ALL_NODES, ALL_SHARDS, ALL_SUCCEED, ANYWHERE, GREETING, UNSTABLE, container, has_option, help,
};
use super::cost;
use crate::ports::redis::command::category::CONNECTION;
use crate::ports::redis::command::flag::{
    ADMIN, FAST, LOADING, NO_MULTI, SELECTS_DATABASE, SENTINEL, STALE, WHILE_SUBSCRIBED,
};
use crate::ports::redis::command::{Command, Control, StrongUse};
use crate::ports::redis::commands::connection::{
    auth, client, consistency, other_clients, ping, quit, reply, route, select, tracking, wait,
};

pub(super) static COMMANDS: &[Command] = &[
    Command::new("auth", -2, GREETING | SENTINEL, CONNECTION)
        .doc("connection", "1.0.0", cost::CONSTANT, "Logs the connection in as a user.")
        .credentials(|_, _| true)
        .run(auth::auth),
    container("client", "connection", "2.4.0", "Inspects and configures connections.").containing(CLIENT),
    Command::new("echo", 2, LOADING | STALE | FAST, CONNECTION)
        .doc("connection", "1.0.0", cost::VALUE, "Replies with its argument.")
        .strong_use(StrongUse::Keyless)
        .run(ping::echo),
    Command::new("hello", -1, GREETING | SENTINEL, CONNECTION)
        .doc(
            "connection",
            "6.0.0",
            cost::CONSTANT,
            "Selects RESP2 or RESP3, and can log in and name the connection.",
        )
        .credentials(|args, at| has_option(args.until(at), at.saturating_sub(2), &["auth"]))
        .run(auth::hello),
    Command::new("ping", -1, FAST | WHILE_SUBSCRIBED | SENTINEL, CONNECTION)
        .doc("connection", "1.0.0", cost::CONSTANT, "Replies with PONG, or with its argument.")
        .tips(&[ALL_SHARDS, ALL_SUCCEED])
        .strong_use(StrongUse::Keyless)
        .run(ping::ping),
    Command::new("quit", -1, GREETING | WHILE_SUBSCRIBED | SENTINEL, CONNECTION)
        .doc("connection", "1.0.0", cost::CONSTANT, "Replies OK and disconnects.")
        .never_queued()
        .run(quit::quit),
    Command::new("reset", 1, GREETING | WHILE_SUBSCRIBED, CONNECTION)
        .doc("connection", "6.2.0", cost::CONSTANT, "Returns the connection to its initial state.")
        .never_queued()
        .controls(Control::Reset),
    Command::new("rumour.consistency", -1, ANYWHERE | NO_MULTI, CONNECTION)
        .doc("connection", "7.4.0", cost::CONSTANT, "Shows or sets this connection's consistency levels.")
        .run(consistency::consistency),
    Command::new("rumour.route", -1, ANYWHERE | NO_MULTI, CONNECTION)
        .doc(
            "connection",
            "7.4.0",
            cost::CONSTANT,
            "Shows or sets which of this connection's commands are routed.",
        )
        .run(route::route),
    Command::new("select", 2, LOADING | STALE | FAST | SELECTS_DATABASE, CONNECTION)
        .doc("connection", "1.0.0", cost::CONSTANT, "Switches to one of the 16 databases.")
        .run(select::select),
    Command::new("wait", 3, 0, CONNECTION)
        .doc(
            "generic",
            "3.0.0",
            "O(N) for N members, plus the waiting time.",
            "Waits until enough other members have this node's earlier writes.",
        )
        .tips(&[ALL_SHARDS, "response_policy:agg_min"])
        .run(wait::wait),
    Command::new("waitaof", 4, 0, CONNECTION)
        .doc(
            "generic",
            "7.2.0",
            "O(1), plus the waiting time.",
            "Behaves as on a server without an append-only file: no copy is ever counted.",
        )
        .tips(&[ALL_SHARDS, "response_policy:agg_min"])
        .run(wait::waitaof),
];

const CLIENT: &[Command] = &[
    Command::new("client|caching", 3, ANYWHERE, CONNECTION)
        .doc(
            "connection",
            "6.0.0",
            cost::CONSTANT,
            "Includes the next command's keys in tracking, or excludes them.",
        )
        .run(tracking::caching),
    Command::new("client|getname", 2, ANYWHERE | SENTINEL, CONNECTION)
        .doc("connection", "2.6.9", cost::CONSTANT, "Returns the name given with CLIENT SETNAME.")
        .run(client::get_name),
    Command::new("client|getredir", 2, ANYWHERE, CONNECTION)
        .doc(
            "connection",
            "6.0.0",
            cost::CONSTANT,
            "Returns the ID of the connection that gets this one's invalidations.",
        )
        .run(tracking::get_redirection),
    help("client|help", CONNECTION),
    Command::new("client|id", 2, ANYWHERE | SENTINEL, CONNECTION)
        .doc("connection", "5.0.0", cost::CONSTANT, "Returns this connection's ID.")
        .run(client::id),
    Command::new("client|info", 2, ANYWHERE, CONNECTION)
        .doc("connection", "6.2.0", cost::CONSTANT, "Describes this connection in one line.")
        .tips(&[UNSTABLE])
        .run(client::info),
    Command::new("client|unblock", -3, ADMIN | ANYWHERE, CONNECTION)
        .doc("connection", "5.0.0", cost::CONSTANT, "Ends another client's wait for an element.")
        .run(other_clients::unblock),
    Command::new("client|kill", -3, ADMIN | ANYWHERE, CONNECTION)
        .doc("connection", "2.4.0", cost::CLIENTS, "Disconnects the clients that match the filters.")
        .run(other_clients::kill),
    Command::new("client|list", -2, ADMIN | ANYWHERE, CONNECTION)
        .doc("connection", "2.4.0", cost::CLIENTS, "Describes each connection in one line.")
        .tips(&[UNSTABLE])
        .run(other_clients::list),
    Command::new("client|no-evict", 3, ADMIN | ANYWHERE, CONNECTION)
        .doc("connection", "7.0.0", cost::CONSTANT, "Only sets a flag: rumour never evicts connections.")
        .run(client::no_evict),
    Command::new("client|no-touch", 3, ANYWHERE, CONNECTION)
        .doc("connection", "7.2.0", cost::CONSTANT, "Only sets a flag: reads still count as use of a key.")
        .run(client::no_touch),
    Command::new("client|reply", 3, ANYWHERE, CONNECTION)
        .doc("connection", "3.2.0", cost::CONSTANT, "Turns replies off or on, or drops the next one.")
        .run(reply::set_mode),
    Command::new("client|setinfo", 4, ANYWHERE | SENTINEL, CONNECTION)
        .doc("connection", "7.2.0", cost::CONSTANT, "Records the name or version of the client library.")
        .tips(&[ALL_NODES, ALL_SUCCEED])
        .run(client::set_info),
    Command::new("client|setname", 3, ANYWHERE | SENTINEL, CONNECTION)
        .doc("connection", "2.6.9", cost::CONSTANT, "Gives this connection a name for CLIENT LIST.")
        .run(client::set_name),
    Command::new("client|tracking", -3, ANYWHERE, CONNECTION)
        .doc(
            "connection",
            "6.0.0",
            "O(P^2) for P prefixes, which are checked for overlap.",
            "Turns invalidation messages for client-side caches on or off.",
        )
        .run(tracking::tracking),
    Command::new("client|trackinginfo", 2, ANYWHERE, CONNECTION)
        .doc("connection", "6.2.0", "O(P) for P prefixes.", "Returns this connection's tracking options.")
        .run(tracking::info),
];
