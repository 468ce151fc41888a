//! Recognizes requests that visit few elements of a large collection. A snapshot and a change of thread would cost
//! more than such a request itself.

use crate::engine::Engine;
use crate::redis::command::counted_keys;
use crate::redis::commands::collection_scan::ScanOptions;
use crate::redis::protocol::{Args, parse_i64};

/// The number of elements that can be looked up or changed in about a millisecond.
pub(crate) const FEW_ELEMENTS: usize = 1_000;

/// Tests `key [count]` of a command that picks random elements.
pub(crate) fn picks_few(_: &Engine, args: Args<'_>) -> bool {
    args.get(2).and_then(parse_i64).is_none_or(|count| count.unsigned_abs() <= FEW_ELEMENTS as u64)
}

/// Tests `key cursor [option ...]` of a command that scans a collection.
pub(crate) fn scans_few(_: &Engine, args: Args<'_>) -> bool {
    ScanOptions::parse(args, 3).is_ok_and(|options| options.count <= FEW_ELEMENTS)
}

/// Tests an intersection, which looks up the members of its smallest input in the others.
pub(crate) fn intersects_few(engine: &Engine, inputs: Args<'_>) -> bool {
    inputs.from(0).any(|key| engine.elements(key) <= FEW_ELEMENTS / inputs.len())
}

/// Tests a difference, which looks up the members of its first input in the others.
pub(crate) fn subtracts_from_few(engine: &Engine, inputs: Args<'_>) -> bool {
    inputs.get(0).is_some_and(|key| engine.elements(key) <= FEW_ELEMENTS / inputs.len())
}

/// Tests the destination of a command that stores its result.
pub(crate) fn replaces_few(engine: &Engine, args: Args<'_>) -> bool {
    engine.elements(args.at(1)) <= FEW_ELEMENTS
}

/// Returns the keys that follow their count, which is the argument `at`.
pub(crate) fn counted_inputs(args: Args<'_>, at: usize) -> Args<'_> {
    let positions = counted_keys(args, at);
    args.until(positions.end).without(positions.start)
}
