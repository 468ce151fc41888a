//! Commands about connections.

use super::common::{ALL_NODES, ALL_SHARDS, ALL_SUCCEED, ANYWHERE, GREETING, UNSTABLE, help};
use crate::redis::command::category::CONNECTION;
use crate::redis::command::flag::{ADMIN, FAST, LOADING, NO_MULTI, NOSCRIPT, PUBSUB, STALE};
use crate::redis::command::{Command, Control};
use crate::redis::commands::connection::{auth, client, consistency, ping, quit, select, tracking, wait};

pub(super) static COMMANDS: &[Command] = &[
    Command::new("auth", -2, GREETING, CONNECTION)
        .doc("connection", "1.0.0", "O(1)", "Authenticates the connection as a user.")
        .run(auth::auth),
    Command::new("client", -2, 0, 0)
        .doc("connection", "2.4.0", "Depends on subcommand.", "A container for client connection commands.")
        .containing(CLIENT),
    Command::new("echo", 2, LOADING | STALE | FAST, CONNECTION)
        .doc("connection", "1.0.0", "O(1)", "Returns its argument.")
        .run(ping::echo),
    Command::new("hello", -1, GREETING, CONNECTION)
        .doc("connection", "6.0.0", "O(1)", "Greets the server: chooses the protocol, may authenticate.")
        .run(auth::hello),
    Command::new("ping", -1, FAST, CONNECTION)
        .doc("connection", "1.0.0", "O(1)", "Returns PONG, or its argument.")
        .tips(&[ALL_SHARDS, ALL_SUCCEED])
        .run(ping::ping),
    Command::new("quit", -1, GREETING, CONNECTION)
        .doc("connection", "1.0.0", "O(1)", "Closes the connection.")
        .never_queued()
        .run(quit::quit),
    Command::new("reset", 1, GREETING, CONNECTION)
        .doc("connection", "6.2.0", "O(1)", "Makes the connection as if it were new.")
        .never_queued()
        .controls(Control::Reset),
    Command::new("rumour.consistency", -1, ANYWHERE | NO_MULTI, CONNECTION)
        .doc(
            "connection",
            "7.4.0",
            "O(1)",
            "Says, or sets, how many owners take part in what the connection reads and writes.",
        )
        .run(consistency::consistency),
    Command::new("select", 2, LOADING | STALE | FAST, CONNECTION)
        .doc("connection", "1.0.0", "O(1)", "Selects one of 16 databases.")
        .run(select::select),
    Command::new("subscribe", -2, PUBSUB | ANYWHERE, 0)
        .doc(
            "pubsub",
            "2.0.0",
            "O(1)",
            "Has the connection hear of changes in place of one that redirects them.",
        )
        .run(tracking::subscribe),
    Command::new("unsubscribe", -1, PUBSUB | ANYWHERE, 0)
        .doc("pubsub", "2.0.0", "O(1)", "Ends a subscription.")
        .run(tracking::unsubscribe),
    Command::new("wait", 3, NOSCRIPT, CONNECTION)
        .doc(
            "generic",
            "3.0.0",
            "O(1)",
            "Waits until so many other members hold what was written here before.",
        )
        .tips(&[ALL_SHARDS, "response_policy:agg_min"])
        .run(wait::wait),
];

const CLIENT: &[Command] = &[
    Command::new("client|caching", 3, ANYWHERE, CONNECTION)
        .doc(
            "connection",
            "6.0.0",
            "O(1)",
            "Says whether the connection keeps a copy of what the next request reads.",
        )
        .run(tracking::caching),
    Command::new("client|getname", 2, ANYWHERE, CONNECTION)
        .doc("connection", "2.6.9", "O(1)", "Returns the name of the connection.")
        .run(client::get_name),
    Command::new("client|getredir", 2, ANYWHERE, CONNECTION)
        .doc(
            "connection",
            "6.0.0",
            "O(1)",
            "Returns which connection is told of changes in place of this one.",
        )
        .run(tracking::get_redirection),
    help("client|help", CONNECTION),
    Command::new("client|id", 2, ANYWHERE, CONNECTION)
        .doc("connection", "5.0.0", "O(1)", "Returns the number of the connection.")
        .run(client::id),
    Command::new("client|info", 2, ANYWHERE, CONNECTION)
        .doc("connection", "6.2.0", "O(1)", "Describes the connection.")
        .tips(&[UNSTABLE])
        .run(client::info),
    Command::new("client|kill", -3, ADMIN | ANYWHERE, CONNECTION)
        .doc("connection", "2.4.0", "O(N) where N is the number of connections.", "Closes connections.")
        .run(client::kill),
    Command::new("client|list", -2, ADMIN | ANYWHERE, CONNECTION)
        .doc(
            "connection",
            "2.4.0",
            "O(N) where N is the number of connections.",
            "Describes open connections.",
        )
        .tips(&[UNSTABLE])
        .run(client::list),
    Command::new("client|no-evict", 3, ADMIN | ANYWHERE, CONNECTION)
        .doc("connection", "7.0.0", "O(1)", "Noted only: this server evicts no connection.")
        .run(client::no_evict),
    Command::new("client|no-touch", 3, ANYWHERE, CONNECTION)
        .doc("connection", "7.2.0", "O(1)", "Noted only: reads do not change what is kept.")
        .run(client::no_touch),
    Command::new("client|setinfo", 4, ANYWHERE, CONNECTION)
        .doc("connection", "7.2.0", "O(1)", "Tells the name or the version of the client's library.")
        .tips(&[ALL_NODES, ALL_SUCCEED])
        .run(client::set_info),
    Command::new("client|setname", 3, ANYWHERE, CONNECTION)
        .doc("connection", "2.6.9", "O(1)", "Names the connection.")
        .run(client::set_name),
    Command::new("client|tracking", -3, ANYWHERE, CONNECTION)
        .doc(
            "connection",
            "6.0.0",
            "O(1). Some options may introduce additional complexity.",
            "Tells the connection when keys change that it has read.",
        )
        .run(tracking::tracking),
    Command::new("client|trackinginfo", 2, ANYWHERE, CONNECTION)
        .doc("connection", "6.2.0", "O(1)", "Returns what the connection is told of.")
        .run(tracking::info),
];
