//! Commands about scripts.

use super::common::{ALL_NODES, ALL_SHARDS, ALL_SUCCEED, help};
use super::cost;
use crate::redis::command::category::SCRIPTING;
use crate::redis::command::flag::{
    BY_SHA, LOADS_SCRIPT, MAY_REPLICATE, MOVABLE_KEYS, NO_MANDATORY_KEYS, NOSCRIPT, READONLY, SKIP_MONITOR,
    STALE,
};
use crate::redis::command::{Command, counted_keys};
use crate::redis::commands::scripts;

const GROUP: &str = "scripting";

pub(super) static COMMANDS: &[Command] = &[
    script("eval", MAY_REPLICATE, "2.6.0", "Runs a Lua script at the primary while its other clients wait.")
        .returns_content(),
    script("eval_ro", READONLY, "7.0.0", "Like EVAL, for a script that must not write."),
    script("evalsha", MAY_REPLICATE | BY_SHA, "2.6.0", "Like EVAL, for a script that any node has cached.")
        .returns_content(),
    script("evalsha_ro", READONLY | BY_SHA, "7.0.0", "Like EVALSHA, for a script that must not write."),
    Command::new("script", -2, 0, 0)
        .doc(GROUP, "2.6.0", cost::BY_SUBCOMMAND, "Manages the cached scripts.")
        .containing(SCRIPT_COMMANDS),
];

const SCRIPT_COMMANDS: &[Command] = &[
    Command::new("script|exists", -3, NOSCRIPT, SCRIPTING)
        .doc(GROUP, "2.6.0", cost::ARGUMENTS, "Checks for each SHA-1 whether any node has cached its script.")
        .tips(&[ALL_SHARDS, "response_policy:agg_logical_and"])
        .run(scripts::exists),
    Command::new("script|flush", -2, NOSCRIPT, SCRIPTING)
        .doc(GROUP, "2.6.0", "O(N) for N cached scripts.", "Removes the cached scripts of all nodes.")
        .tips(&[ALL_NODES, ALL_SUCCEED])
        .run(scripts::flush),
    help("script|help", SCRIPTING),
    Command::new("script|load", 3, NOSCRIPT | STALE | LOADS_SCRIPT, SCRIPTING)
        .doc(GROUP, "2.6.0", "O(L) for a script of L bytes.", "Caches a script and returns its SHA-1.")
        .tips(&[ALL_NODES, ALL_SUCCEED])
        .run(scripts::load),
];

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
    .always_routed()
    .runs_script()
}
