//! Counts the members that sets or sorted sets have in common, for `SINTERCARD` and `ZINTERCARD`.

use rumour_crdt::{Fields, OwnedName, Payload};

use crate::engine::{Engine, View};
use crate::ports::redis::protocol::Args;

/// The maximum number of members that are copied at a time.
const PAGE_LEN_LIMIT: usize = 1_024;
/// The maximum number of members that a trial reads, so that it costs less than the change of thread that it avoids.
const TRIAL_READS_LIMIT: usize = 128;

/// Returns the size of an intersection, but at most `limit`. Each key comes with its number of members.
///
/// Only one key can be read at a time, so the smallest set is copied in growing pages until the limit is reached.
pub(crate) fn intersection_size(engine: &Engine, mut sets: Vec<(usize, &[u8])>, limit: usize) -> usize {
    sets.sort_unstable();
    sets.dedup();
    let Some(((_, smallest), others)) = sets.split_first() else { return 0 };
    let mut size = 0;
    let mut cursor = 0;
    let mut page_len = limit.min(PAGE_LEN_LIMIT);
    loop {
        let (next, mut names) =
            engine.read(smallest, |view| page(view?, cursor, page_len)).unwrap_or_default();
        #[cfg(test)]
        tests::COPIED.set(tests::COPIED.get() + names.len());
        for (_, key) in others {
            engine.read(key, |view| names.retain(|name| view.is_some_and(|view| contains(view, name))));
        }
        size += names.len();
        if next == 0 || size >= limit {
            return size.min(limit);
        }
        cursor = next;
        page_len = (2 * page_len).min(PAGE_LEN_LIMIT);
    }
}

/// Returns whether [`intersection_size`] would reach `limit` within its first few members. This is a trial, which
/// counts as no use of the keys.
pub(crate) fn reaches_limit_early(engine: &Engine, keys: Args<'_>, limit: usize) -> bool {
    let Some(smallest) = keys.from(0).min_by_key(|key| engine.elements(key)) else { return false };
    let mut members_left = TRIAL_READS_LIMIT / keys.len();
    let mut missing = limit;
    let mut cursor = 0;
    let mut page_len = limit;
    while missing > 0 && missing <= members_left {
        let (next, mut names) =
            engine.peek(smallest, |view| page(view, cursor, page_len)).unwrap_or_default();
        for key in keys.from(0).filter(|key| *key != smallest) {
            let common = engine.peek(key, |view| {
                names.retain(|name| contains(view, name));
                Some(names)
            });
            names = common.unwrap_or_default();
        }
        missing = missing.saturating_sub(names.len());
        if next == 0 {
            break;
        }
        cursor = next;
        members_left -= page_len;
        page_len = members_left.min(2 * page_len);
    }
    missing == 0
}

/// Returns the next cursor, and about `len` members from `cursor` on.
fn page(view: View<'_>, cursor: u64, len: usize) -> Option<(u64, Vec<OwnedName>)> {
    match view.members() {
        Some(set) => Some(page_of(set, cursor, len, view.now_ms())),
        None => Some(page_of(view.sorted()?, cursor, len, view.now_ms())),
    }
}

fn page_of<P: Payload>(fields: &Fields<P>, cursor: u64, len: usize, now_ms: u64) -> (u64, Vec<OwnedName>) {
    let (next, members) = fields.scan(cursor, len, now_ms);
    (next, members.iter().map(|member| OwnedName::from(member.name())).collect())
}

fn contains(view: View<'_>, name: &[u8]) -> bool {
    match view.members() {
        Some(set) => set.contains(name, view.now_ms()),
        None => view.sorted().is_some_and(|set| set.contains(name, view.now_ms())),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::engine::testing::engine_at;

    thread_local! {
        /// The number of members that this thread has copied.
        pub(super) static COPIED: Cell<usize> = const { Cell::new(0) };
    }

    #[test]
    fn counting_an_intersection_stops_at_the_limit() {
        let engine = engine_at(1, 1_000_000).engine();
        engine.add_members("a", 0..4_000);
        engine.add_members("b", 2_000..5_000);
        let size = |limit| intersection_size(&engine, vec![(4_000, &b"a"[..]), (3_000, &b"b"[..])], limit);

        COPIED.set(0);
        assert_eq!(size(10), 10);
        assert!(COPIED.replace(0) < 100);
        assert_eq!(size(usize::MAX), 2_000);
        assert_eq!(COPIED.get(), 3_000);
        assert_eq!(size(1_999), 1_999);
    }
}
