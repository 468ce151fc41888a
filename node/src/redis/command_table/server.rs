//! Commands about the server.

use super::common::{ALL_NODES, ALL_SHARDS, ALL_SUCCEED, ANYWHERE, SUM, UNORDERED, UNSTABLE, help};
use crate::redis::command::Command;
use crate::redis::command::category::{ADMINISTRATION, CONNECTION, DANGEROUS, KEYSPACE};
use crate::redis::command::flag::{
    ADMIN, ALLOW_BUSY, FAST, LOADING, NO_ASYNC_LOADING, NO_MULTI, NOSCRIPT, READONLY, STALE, WRITE,
};
use crate::redis::commands::connection::select;
use crate::redis::commands::server::{command, config, dbsize, flush, info, namespace, save, slowlog, time};

pub(super) static COMMANDS: &[Command] = &[
    Command::new("bgsave", -1, ADMIN | NOSCRIPT | NO_ASYNC_LOADING, 0)
        .doc("server", "1.0.0", "O(1)", "Begins a snapshot of the whole cluster.")
        .run(save::save_in_background),
    Command::new("command", -1, LOADING | STALE, CONNECTION)
        .doc("server", "2.8.13", "O(N) where N is the number of commands.", "Describes all commands.")
        .tips(&[UNORDERED])
        .introspects(command::command)
        .containing(COMMAND),
    Command::new("config", -2, 0, 0)
        .doc("server", "2.0.0", "Depends on subcommand.", "A container for server configuration commands.")
        .containing(CONFIG),
    Command::new("dbsize", 1, READONLY | FAST, KEYSPACE)
        .doc("server", "1.0.0", "O(1)", "Returns how many keys have a value on this node.")
        .tips(&[ALL_SHARDS, SUM])
        .run(dbsize::dbsize),
    Command::new("flushall", -1, WRITE, KEYSPACE | DANGEROUS)
        .doc("server", "1.0.0", "O(N) where N is the number of keys.", "Removes every key of the cluster.")
        .tips(&[ALL_SHARDS, ALL_SUCCEED])
        .run(flush::flush_all),
    Command::new("flushdb", -1, WRITE, KEYSPACE | DANGEROUS)
        .doc(
            "server",
            "1.0.0",
            "O(N) where N is the number of keys.",
            "Removes every key that the cluster has in the selected database.",
        )
        .tips(&[ALL_SHARDS, ALL_SUCCEED])
        .run(flush::flush_database),
    Command::new("info", -1, LOADING | STALE, DANGEROUS)
        .doc("server", "1.0.0", "O(1)", "Returns facts and statistics about the server.")
        .tips(&[UNSTABLE, ALL_SHARDS, "response_policy:special"])
        .run(info::info),
    Command::new("lastsave", 1, LOADING | STALE | FAST, ADMINISTRATION | DANGEROUS)
        .doc("server", "1.0.0", "O(1)", "Returns the Unix time at which the latest snapshot was complete.")
        .tips(&[UNSTABLE])
        .run(save::last_save),
    Command::new("rumour.namespace", -2, 0, 0)
        .doc("server", "7.4.0", "Depends on subcommand.", "A container for commands about namespaces.")
        .containing(NAMESPACE),
    Command::new("save", 1, ADMIN | NOSCRIPT | NO_ASYNC_LOADING | NO_MULTI, 0)
        .doc(
            "server",
            "1.0.0",
            "O(N) where N is the number of keys.",
            "Takes a snapshot of the whole cluster.",
        )
        .run(save::save),
    Command::new("shutdown", -1, ADMIN | ANYWHERE | NO_MULTI | ALLOW_BUSY, 0)
        .doc("server", "1.0.0", "O(N) with a snapshot, where N is the number of keys.", "Stops this node.")
        .run(save::shutdown),
    Command::new("slowlog", -2, 0, 0)
        .doc("server", "2.2.12", "Depends on subcommand.", "A container for slow log commands.")
        .containing(SLOW_LOG),
    Command::new("swapdb", 3, WRITE | FAST, KEYSPACE | DANGEROUS)
        .doc("server", "4.0.0", "O(1)", "Not supported: the reply says what to do instead.")
        .run(select::swap),
    Command::new("time", 1, LOADING | STALE | FAST, 0)
        .doc("server", "2.6.0", "O(1)", "Returns the time by which this node's keys end.")
        .tips(&[UNSTABLE])
        .run(time::time),
];

const COMMAND: &[Command] = &[
    Command::new("command|count", 2, LOADING | STALE, CONNECTION)
        .doc("server", "2.8.13", "O(1)", "Returns how many commands there are.")
        .introspects(command::count),
    Command::new("command|docs", -2, LOADING | STALE, CONNECTION)
        .doc(
            "server",
            "7.0.0",
            "O(N) where N is the number of commands.",
            "Returns documentation of commands.",
        )
        .tips(&[UNORDERED])
        .introspects(command::docs),
    Command::new("command|getkeys", -4, LOADING | STALE, CONNECTION)
        .doc("server", "2.8.13", "O(N) where N is the number of arguments.", "Returns the keys of a request.")
        .introspects(command::get_keys),
    help("command|help", CONNECTION),
    Command::new("command|info", -2, LOADING | STALE, CONNECTION)
        .doc("server", "2.8.13", "O(N) where N is the number of commands.", "Describes commands.")
        .tips(&[UNORDERED])
        .introspects(command::info),
];

const CONFIG: &[Command] = &[
    Command::new("config|get", -3, ADMIN | ANYWHERE, 0)
        .doc(
            "server",
            "2.0.0",
            "O(N) where N is the number of settings.",
            "Returns settings by name or pattern.",
        )
        .run(config::get),
    help("config|help", 0),
    Command::new("config|set", -4, ADMIN | ANYWHERE, 0)
        .doc("server", "2.0.0", "O(N) where N is the number of settings.", "Changes settings of this node.")
        .tips(&[ALL_NODES, ALL_SUCCEED])
        .run(config::set),
    Command::new("config|resetstat", 2, ADMIN | ANYWHERE, 0)
        .doc("server", "2.0.0", "O(1)", "Has INFO count from now on.")
        .run(config::reset_stat),
];

const NAMESPACE: &[Command] = &[
    Command::new("rumour.namespace|del", 3, ADMIN | ANYWHERE, 0)
        .doc(
            "server",
            "7.4.0",
            "O(N) where N is the number of namespaces",
            "Has the keys of a namespace follow the rules of all others.",
        )
        .tips(&[ALL_NODES, ALL_SUCCEED])
        .run(namespace::del),
    help("rumour.namespace|help", 0),
    Command::new("rumour.namespace|list", 2, ADMIN | ANYWHERE, 0)
        .doc(
            "server",
            "7.4.0",
            "O(N) where N is the number of namespaces",
            "Returns the namespaces with their rules.",
        )
        .run(namespace::list),
    Command::new("rumour.namespace|set", -4, ADMIN | ANYWHERE, 0)
        .doc(
            "server",
            "7.4.0",
            "O(N) where N is the number of namespaces",
            "Sets the rules of the keys that begin like this.",
        )
        .tips(&[ALL_NODES, ALL_SUCCEED])
        .run(namespace::set),
];

const SLOW_LOG: &[Command] = &[
    Command::new("slowlog|get", -2, ADMIN | LOADING | STALE, 0)
        .doc(
            "server",
            "2.2.12",
            "O(N) where N is the number of entries returned",
            "Returns the latest requests that took long.",
        )
        .tips(&[ALL_NODES, UNSTABLE])
        .run(slowlog::get),
    help("slowlog|help", 0),
    Command::new("slowlog|len", 2, ADMIN | LOADING | STALE, 0)
        .doc("server", "2.2.12", "O(1)", "Returns how many requests the slow log has.")
        .tips(&[ALL_NODES, SUM, UNSTABLE])
        .run(slowlog::len),
    Command::new("slowlog|reset", 2, ADMIN | LOADING | STALE, 0)
        .doc(
            "server",
            "2.2.12",
            "O(N) where N is the number of entries in the slowlog",
            "Empties the slow log.",
        )
        .tips(&[ALL_NODES, ALL_SUCCEED])
        .run(slowlog::reset),
];
