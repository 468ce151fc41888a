//! Recognizes requests that visit few elements of a large collection. A snapshot and a change of thread would cost
//! more than such a request itself.

use rumour_crdt::{Fields, Payload};

use crate::engine::Engine;
use crate::ports::redis::command::counted_keys;
use crate::ports::redis::commands::arguments::limit_option;
use crate::ports::redis::commands::collection_scan::ScanOptions;
use crate::ports::redis::commands::intersection_size::reaches_limit_early;
use crate::ports::redis::protocol::{Args, parse_i64};

/// The number of elements that can be looked up or changed in about a millisecond.
pub(crate) const FEW_ELEMENTS: usize = 1_000;

/// Tests `key [count]` of a command that picks random elements.
pub(crate) fn picks_few(engine: &Engine, args: Args<'_>) -> bool {
    args.get(2).and_then(parse_i64).is_none_or(|count| count.unsigned_abs() <= FEW_ELEMENTS as u64)
        && !is_sparse(engine, args.at(1))
}

/// Tests `key cursor [option ...]` of a command that scans a collection.
pub(crate) fn scans_few(engine: &Engine, args: Args<'_>) -> bool {
    ScanOptions::parse(args, 3).is_ok_and(|options| options.count <= FEW_ELEMENTS)
        && !is_sparse(engine, args.at(1))
}

/// Returns whether a collection stores mostly expired or removed elements, which scans and random picks step over.
fn is_sparse(engine: &Engine, key: &[u8]) -> bool {
    fn has_few_live<P: Payload>(fields: &Fields<P>, now_ms: u64) -> bool {
        fields.count(now_ms) < fields.places() / 4
    }
    let is_sparse = engine.peek(key, |view| match view.map() {
        Some(map) => Some(has_few_live(map, view.now_ms())),
        None => Some(has_few_live(view.sorted()?, view.now_ms())),
    });
    is_sparse == Some(true)
}

/// Tests `numkeys key [key ...] [LIMIT limit]` of a command that counts an intersection.
pub(crate) fn counts_few(engine: &Engine, args: Args<'_>) -> bool {
    let inputs = counted_inputs(args, 1);
    intersects_few(engine, inputs)
        || limit_option(args, 2 + inputs.len()).is_ok_and(|limit| reaches_limit_early(engine, inputs, limit))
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
