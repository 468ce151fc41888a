//! Commands about scripts and functions.

use super::common::{ALL_NODES, ALL_SHARDS, ALL_SUCCEED, UNORDERED, UNSTABLE, container, help};
use super::cost;
use crate::ports::redis::command::category::SCRIPTING;
use crate::ports::redis::command::flag::{
    ALLOW_BUSY, BY_SHA, CALLS_FUNCTION, DENYOOM, LOADS_SCRIPT, MAY_REPLICATE, MOVABLE_KEYS,
    NO_MANDATORY_KEYS, NOSCRIPT, READONLY, SKIP_MONITOR, STALE, WRITE,
};
use crate::ports::redis::command::{Command, counted_keys};
use crate::ports::redis::commands::scripts::{self, functions, kill};

const GROUP: &str = "scripting";
const LIBRARIES_COST: &str = "O(N) for N functions.";
const EVERY_SHARD: &[&str] = &[ALL_SHARDS, ALL_SUCCEED];

pub(super) static COMMANDS: &[Command] = &[
    script("eval", MAY_REPLICATE, "2.6.0", "Runs a Lua script at the primary while its other clients wait.")
        .returns_content(),
    script("eval_ro", READONLY, "7.0.0", "Like EVAL, for a script that must not write."),
    script("evalsha", MAY_REPLICATE | BY_SHA, "2.6.0", "Like EVAL, for a script that any node has cached.")
        .returns_content(),
    script("evalsha_ro", READONLY | BY_SHA, "7.0.0", "Like EVALSHA, for a script that must not write."),
    script(
        "fcall",
        MAY_REPLICATE | CALLS_FUNCTION,
        "7.0.0",
        "Like EVAL, for a function of a loaded library.",
    )
    .returns_content(),
    script(
        "fcall_ro",
        READONLY | CALLS_FUNCTION,
        "7.0.0",
        "Like FCALL, for a function with the flag no-writes.",
    ),
    container("function", GROUP, "7.0.0", "Manages the function libraries, which all nodes share.")
        .containing(FUNCTION_COMMANDS),
    container("script", GROUP, "2.6.0", "Manages the cached scripts.").containing(SCRIPT_COMMANDS),
];

const SCRIPT_COMMANDS: &[Command] = &[
    Command::new("script|exists", -3, NOSCRIPT, SCRIPTING)
        .doc(GROUP, "2.6.0", cost::ARGUMENTS, "Checks for each SHA-1 whether any node has cached its script.")
        .tips(&[ALL_SHARDS, "response_policy:agg_logical_and"])
        .run(scripts::exists),
    Command::new("script|flush", -2, NOSCRIPT, SCRIPTING)
        .doc(GROUP, "2.6.0", "O(N) for N cached scripts.", "Removes the cached scripts of all nodes.")
        .tips(&[ALL_NODES, ALL_SUCCEED])
        .changes_shared_if(|_| true)
        .run(scripts::flush),
    help("script|help", SCRIPTING),
    killer("script|kill", "2.6.0", "Stops a running script at any node, unless it has written.")
        .run(kill::script),
    Command::new("script|load", 3, NOSCRIPT | STALE | LOADS_SCRIPT, SCRIPTING)
        .doc(GROUP, "2.6.0", "O(L) for a script of L bytes.", "Caches a script and returns its SHA-1.")
        .tips(&[ALL_NODES, ALL_SUCCEED])
        .changes_shared_if(|_| true)
        .run(scripts::load),
];

const FUNCTION_COMMANDS: &[Command] = &[
    Command::new("function|delete", 3, WRITE | NOSCRIPT, SCRIPTING)
        .doc(GROUP, "7.0.0", LIBRARIES_COST, "Removes a library from all nodes.")
        .tips(EVERY_SHARD)
        .run(functions::delete),
    Command::new("function|dump", 2, NOSCRIPT, SCRIPTING)
        .doc(GROUP, "7.0.0", LIBRARIES_COST, "Returns all libraries in the format of FUNCTION RESTORE.")
        .run(functions::dump),
    Command::new("function|flush", -2, WRITE | NOSCRIPT, SCRIPTING)
        .doc(GROUP, "7.0.0", LIBRARIES_COST, "Removes all libraries from all nodes.")
        .tips(EVERY_SHARD)
        .run(functions::flush),
    help("function|help", SCRIPTING),
    killer("function|kill", "7.0.0", "Stops a running function at any node, unless it has written.")
        .run(kill::function),
    Command::new("function|list", -2, NOSCRIPT, SCRIPTING)
        .doc(GROUP, "7.0.0", LIBRARIES_COST, "Describes the libraries and their functions.")
        .tips(&[UNORDERED])
        .run(functions::list),
    Command::new("function|load", -3, WRITE | DENYOOM | NOSCRIPT, SCRIPTING)
        .doc(GROUP, "7.0.0", LIBRARIES_COST, "Loads a library at all nodes, and returns its name.")
        .tips(EVERY_SHARD)
        .run(functions::load),
    Command::new("function|restore", -3, WRITE | DENYOOM | NOSCRIPT, SCRIPTING)
        .doc(GROUP, "7.0.0", LIBRARIES_COST, "Loads the libraries of a FUNCTION DUMP at all nodes.")
        .tips(EVERY_SHARD)
        .run(functions::restore),
    Command::new("function|stats", 2, NOSCRIPT | ALLOW_BUSY, SCRIPTING)
        .doc(GROUP, "7.0.0", LIBRARIES_COST, "Counts the libraries and functions.")
        .tips(&[UNSTABLE, ALL_SHARDS, "response_policy:special"])
        .run(functions::stats),
];

const fn killer(name: &'static str, since: &'static str, summary: &'static str) -> Command {
    Command::new(name, 2, NOSCRIPT | ALLOW_BUSY, SCRIPTING)
        .doc(GROUP, since, "O(N) for N nodes.", summary)
        .tips(&[ALL_SHARDS, "response_policy:one_succeeded"])
}

const fn script(name: &'static str, flags: u32, since: &'static str, summary: &'static str) -> Command {
    Command::new(
        name,
        -3,
        flags | NOSCRIPT | STALE | SKIP_MONITOR | NO_MANDATORY_KEYS | MOVABLE_KEYS,
        SCRIPTING,
    )
    .doc(GROUP, since, "That of the script.", summary)
    .extra_key_positions(|args| counted_keys(args, 2))
    .exclusive()
    .reads_all(false)
    .depends_on_value()
    .runs_script()
}
