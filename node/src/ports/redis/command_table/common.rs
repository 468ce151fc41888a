//! Parts shared by rows of the command table: flag combinations, client tips and common kinds of rows.

use super::cost;
use crate::ports::redis::command::flag::{ALLOW_BUSY, FAST, LOADING, NO_AUTH, NOSCRIPT, STALE};
use crate::ports::redis::command::{Command, KeyUse, Keys};
use crate::ports::redis::commands::help;
use crate::ports::redis::protocol::Args;

pub(super) const ANYWHERE: u32 = NOSCRIPT | LOADING | STALE;
pub(super) const GREETING: u32 = ANYWHERE | FAST | NO_AUTH | ALLOW_BUSY;
pub(super) const ALL_NODES: &str = "request_policy:all_nodes";
pub(super) const ALL_SHARDS: &str = "request_policy:all_shards";
pub(super) const MULTI_SHARD: &str = "request_policy:multi_shard";
pub(super) const ALL_SUCCEED: &str = "response_policy:all_succeeded";
pub(super) const SUM: &str = "response_policy:agg_sum";
pub(super) const UNSTABLE: &str = "nondeterministic_output";
pub(super) const UNORDERED: &str = "nondeterministic_output_order";

/// Returns the table row for a command whose only key is its first argument.
pub(super) const fn one_key(name: &'static str, arity: i8, flags: u32, categories: u16) -> Command {
    Command::new(name, arity, flags, categories).keys(Keys::ONE)
}

/// Returns the table row for a command that only has subcommands.
pub(super) const fn container(
    name: &'static str,
    group: &'static str,
    since: &'static str,
    summary: &'static str,
) -> Command {
    Command::new(name, -2, 0, 0).doc(group, since, cost::BY_SUBCOMMAND, summary)
}

/// Returns the table row for a container's `HELP` subcommand.
pub(super) const fn help(name: &'static str, categories: u16) -> Command {
    Command::new(name, 2, LOADING | STALE, categories)
        .doc("server", "5.0.0", "O(N) for N subcommands.", "Lists the subcommands with their summaries.")
        .introspects(help::help)
}

/// Returns whether `word` is one of the `options`, ignoring case.
fn is_any(word: &[u8], options: &[&str]) -> bool {
    options.iter().any(|option| word.eq_ignore_ascii_case(option.as_bytes()))
}

/// Returns whether an argument from index `from` on is one of the `options`.
pub(super) fn has_option(args: Args<'_>, from: usize, options: &[&str]) -> bool {
    args.from(from).any(|word| is_any(word, options))
}

/// Returns whether a request like `SET` has an option that sets an expiry.
pub(super) fn has_expiry_option(args: Args<'_>) -> bool {
    has_option(args, 3, &["ex", "px", "exat", "pxat"])
}

/// Returns whether a request like `LMPOP` names `side`, which follows the keys and may be followed by `COUNT n`.
pub(super) fn pops_from(args: Args<'_>, side: &str) -> bool {
    let is = |from_end: usize, word: &str| is_any(args.at(args.len() - from_end), &[word]);
    is(1, side) || is(2, "count") && is(3, side)
}

/// Returns whether a request like `ZADD` has a condition among the options that follow its key.
pub(super) fn adds_conditionally(args: Args<'_>) -> bool {
    let is_condition = |word: &[u8]| is_any(word, &["nx", "xx", "gt", "lt"]);
    args.from(2).find(|word| !is_any(word, &["ch", "incr"])).is_some_and(is_condition)
}

/// Returns the use of a key in a request that reads its first key and may store a result under a second.
pub(super) fn writes_later_keys(_: Args<'_>, at: usize) -> KeyUse {
    if at == 0 { KeyUse::Read } else { KeyUse::Write }
}
