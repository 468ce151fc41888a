//! Commands about the server.

use super::common::{
    ALL_NODES, ALL_SHARDS, ALL_SUCCEED, ANYWHERE, SUM, UNORDERED, UNSTABLE, container, help,
};
use super::cost;
use crate::ports::redis::command::category::{ADMINISTRATION, CONNECTION, DANGEROUS, KEYSPACE};
use crate::ports::redis::command::flag::{
    ADMIN, ALLOW_BUSY, CONFIDENTIAL, FAST, FLUSHES, LOADING, NO_ASYNC_LOADING, NO_MULTI, NOSCRIPT, READONLY,
    SENTINEL, STALE, WRITE,
};
use crate::ports::redis::command::{Command, StrongUse};
use crate::ports::redis::commands::connection::select;
use crate::ports::redis::commands::role;
use crate::ports::redis::commands::server::{
    command, config, dbsize, flush, info, namespace, save, slowlog, time,
};

pub(super) static COMMANDS: &[Command] = &[
    Command::new("bgsave", -1, ADMIN | NOSCRIPT | NO_ASYNC_LOADING, 0)
        .doc(
            "server",
            "1.0.0",
            "O(1) for the reply. Each node then writes its N keys in the background.",
            "Starts a snapshot of the whole cluster.",
        )
        .run(save::save_in_background),
    Command::new("command", -1, LOADING | STALE, CONNECTION)
        .doc("server", "2.8.13", cost::COMMANDS, "Describes every command that rumour supports.")
        .tips(&[UNORDERED])
        .introspects(command::command)
        .containing(COMMAND),
    container("config", "server", "2.0.0", "Shows and changes this node's settings.").containing(CONFIG),
    Command::new("dbsize", 1, READONLY | FAST, KEYSPACE)
        .doc("server", "1.0.0", cost::CONSTANT, "Counts this node's keys in the selected database.")
        .tips(&[ALL_SHARDS, SUM])
        .run(dbsize::dbsize),
    Command::new("flushall", -1, WRITE | FLUSHES, KEYSPACE | DANGEROUS)
        .doc("server", "1.0.0", cost::NODE_KEYS, "Empties every database on every node.")
        .tips(&[ALL_SHARDS, ALL_SUCCEED])
        .run(flush::flush_all),
    Command::new("flushdb", -1, WRITE | FLUSHES, KEYSPACE | DANGEROUS)
        .doc("server", "1.0.0", cost::NODE_KEYS, "Empties the selected database on every node.")
        .tips(&[ALL_SHARDS, ALL_SUCCEED])
        .run(flush::flush_database),
    Command::new("info", -1, LOADING | STALE | SENTINEL, DANGEROUS)
        .doc(
            "server",
            "1.0.0",
            "O(N) for N members, namespaces and commands.",
            "Reports this node's state and counters.",
        )
        .tips(&[UNSTABLE, ALL_SHARDS, "response_policy:special"])
        .run(info::info),
    Command::new("lastsave", 1, LOADING | STALE | FAST, ADMINISTRATION | DANGEROUS)
        .doc("server", "1.0.0", cost::CONSTANT, "Returns when the latest snapshot finished, in Unix seconds.")
        .tips(&[UNSTABLE])
        .run(save::last_save),
    Command::new("role", 1, ANYWHERE | FAST | SENTINEL, ADMINISTRATION | DANGEROUS)
        .doc("server", "2.8.12", cost::CONSTANT, "Reports whether this node counts as a master or a replica.")
        .run(role::role),
    container("rumour.namespace", "server", "7.4.0", "Manages this node's rules for key prefixes.")
        .containing(NAMESPACE),
    Command::new("save", 1, ADMIN | NOSCRIPT | NO_ASYNC_LOADING | NO_MULTI, 0)
        .doc("server", "1.0.0", cost::NODE_KEYS, "Takes a snapshot of the whole cluster and waits for it.")
        .run(save::save),
    Command::new("shutdown", -1, ADMIN | ANYWHERE | NO_MULTI | ALLOW_BUSY, 0)
        .doc("server", "1.0.0", "O(N) for N keys if a snapshot is taken.", "Stops this node.")
        .run(save::shutdown),
    container("slowlog", "server", "2.2.12", "Inspects the log of slow requests.").containing(SLOW_LOG),
    Command::new("swapdb", 3, WRITE | FAST, KEYSPACE | DANGEROUS)
        .doc("server", "4.0.0", cost::CONSTANT, "Always fails: rumour cannot swap databases.")
        .run(select::swap),
    Command::new("time", 1, LOADING | STALE | FAST, 0)
        .doc("server", "2.6.0", cost::CONSTANT, "Returns the clock by which this node expires keys.")
        .tips(&[UNSTABLE])
        .strong_use(StrongUse::Keyless)
        .run(time::time),
];

const COMMAND: &[Command] = &[
    Command::new("command|count", 2, LOADING | STALE, CONNECTION)
        .doc("server", "2.8.13", cost::CONSTANT, "Counts the supported commands.")
        .introspects(command::count),
    Command::new("command|docs", -2, LOADING | STALE, CONNECTION)
        .doc("server", "7.0.0", cost::COMMANDS, "Returns the summary and complexity of commands.")
        .tips(&[UNORDERED])
        .introspects(command::docs),
    Command::new("command|getkeys", -4, LOADING | STALE, CONNECTION)
        .doc("server", "2.8.13", cost::ARGUMENTS, "Lists which arguments of a request are keys.")
        .introspects(command::get_keys),
    help("command|help", CONNECTION),
    Command::new("command|info", -2, LOADING | STALE, CONNECTION)
        .doc("server", "2.8.13", cost::COMMANDS, "Returns the arity, flags and key positions of commands.")
        .tips(&[UNORDERED])
        .introspects(command::info),
    Command::new("command|list", -2, LOADING | STALE, CONNECTION)
        .doc("server", "7.0.0", cost::COMMANDS, "Names the supported commands that pass a filter.")
        .tips(&[UNORDERED])
        .introspects(command::list),
];

const CONFIG: &[Command] = &[
    Command::new("config|get", -3, ADMIN | ANYWHERE, 0)
        .doc("server", "2.0.0", cost::SETTINGS, "Returns the settings that match names or patterns.")
        .run(config::get),
    help("config|help", 0),
    Command::new("config|set", -4, ADMIN | ANYWHERE | CONFIDENTIAL, 0)
        .doc("server", "2.0.0", cost::SETTINGS, "Changes settings of this node until it stops.")
        .tips(&[ALL_NODES, ALL_SUCCEED])
        .changes_shared_if(config::sets_events)
        .run(config::set),
    Command::new("config|resetstat", 2, ADMIN | ANYWHERE, 0)
        .doc("server", "2.0.0", cost::COMMANDS, "Restarts the counters of INFO from zero.")
        .run(config::reset_stat),
];

const NAMESPACE: &[Command] = &[
    Command::new("rumour.namespace|del", 3, ADMIN | ANYWHERE, 0)
        .doc(
            "server",
            "7.4.0",
            cost::NAMESPACES,
            "Removes a namespace, so that the default rules apply to its keys.",
        )
        .tips(&[ALL_NODES, ALL_SUCCEED])
        .run(namespace::del),
    help("rumour.namespace|help", 0),
    Command::new("rumour.namespace|list", 2, ADMIN | ANYWHERE, 0)
        .doc("server", "7.4.0", cost::NAMESPACES, "Lists the namespaces with their rules.")
        .run(namespace::list),
    Command::new("rumour.namespace|set", -4, ADMIN | ANYWHERE, 0)
        .doc("server", "7.4.0", cost::NAMESPACES, "Sets the rules for the keys with a prefix.")
        .tips(&[ALL_NODES, ALL_SUCCEED])
        .run(namespace::set),
];

const SLOW_LOG: &[Command] = &[
    Command::new("slowlog|get", -2, ADMIN | LOADING | STALE, 0)
        .doc("server", "2.2.12", cost::LOG, "Lists the latest slow requests.")
        .tips(&[ALL_NODES, UNSTABLE])
        .run(slowlog::get),
    help("slowlog|help", 0),
    Command::new("slowlog|len", 2, ADMIN | LOADING | STALE, 0)
        .doc("server", "2.2.12", cost::CONSTANT, "Counts the logged slow requests.")
        .tips(&[ALL_NODES, SUM, UNSTABLE])
        .run(slowlog::len),
    Command::new("slowlog|reset", 2, ADMIN | LOADING | STALE, 0)
        .doc("server", "2.2.12", cost::LOG, "Forgets the logged slow requests.")
        .tips(&[ALL_NODES, ALL_SUCCEED])
        .run(slowlog::reset),
];
