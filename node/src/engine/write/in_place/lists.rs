//! Pushes and pops, which change an existing list in place if one write record can hold them.

use rumour_crdt::{Element, List, PayloadRef, Position, Selection};

use super::EDIT_BYTES_LIMIT;
use crate::engine::types::positioned_bytes;
use crate::engine::{End, Engine};
use crate::replica::error::CacheError;

impl End {
    /// Iterates over all elements of a list, starting at this end.
    pub(crate) fn elements(self, list: List<'_>) -> impl Iterator<Item = Element<'_>> + Clone {
        let mut elements = list.iter();
        std::iter::from_fn(move || if self == Self::Head { elements.next() } else { elements.next_back() })
    }
}

impl Engine {
    /// Pushes at least one value, and returns the new length. A missing list stays missing unless the push `creates` it.
    pub(crate) fn push_elements<'v>(
        &self,
        key: &[u8],
        end: End,
        values: impl Iterator<Item = &'v [u8]> + Clone,
        creates: bool,
    ) -> Result<usize, CacheError> {
        if let Some(len) = self.push_in_place(key, end, &values) {
            return Ok(len);
        }
        self.write(key, |key| {
            let mut list = key.list()?;
            if creates || list.get().is_some() { list.push(end, values) } else { Ok(0) }
        })?
    }

    /// Calls `take` with a list, and removes up to `count` elements if that returns `true`. Returns whether the list
    /// existed.
    pub(crate) fn pop_elements(
        &self,
        key: &[u8],
        end: End,
        count: usize,
        take: &mut dyn FnMut(List<'_>) -> bool,
    ) -> Result<bool, CacheError> {
        if count > 0 && self.pop_in_place(key, end, count, take) {
            return Ok(true);
        }
        self.write(key, |key| {
            let mut writer = key.list()?;
            let Some(list) = writer.get() else { return Ok(false) };
            if take(list) {
                writer.pop(end, count, |_| {})?;
            }
            Ok(true)
        })?
    }

    /// Returns the new length, or `None` if nothing has changed and the push takes a writer.
    fn push_in_place<'v>(
        &self,
        key: &[u8],
        end: End,
        values: &(impl Iterator<Item = &'v [u8]> + Clone),
    ) -> Option<usize> {
        let now_ms = self.now_ms();
        let added_bytes: usize = values.clone().map(positioned_bytes).sum();
        let has_room = |bytes: usize| self.limits().check_payload(bytes + added_bytes).is_ok();
        let mut len = 0;
        let is_done = added_bytes <= EDIT_BYTES_LIMIT
            && self.rewrite_positions(key, now_ms, &mut |draft, _| {
                let Some(list) = draft.list().filter(|_| draft.large_bytes().is_some_and(has_room)) else {
                    return false;
                };
                len = list.len();
                for value in values.clone() {
                    let stamp = self.inner.clock.mint_at(now_ms, Some(draft.newest()));
                    let position =
                        if end == End::Head { Position::head(stamp) } else { Position::tail(stamp) };
                    draft.put(position.as_ref(), PayloadRef::Bytes(value), stamp);
                    len += 1;
                }
                true
            });
        is_done.then_some(len)
    }

    /// Returns `false` without calling `take` if the pop takes a writer.
    fn pop_in_place(
        &self,
        key: &[u8],
        end: End,
        count: usize,
        take: &mut dyn FnMut(List<'_>) -> bool,
    ) -> bool {
        let now_ms = self.now_ms();
        self.rewrite_positions(key, now_ms, &mut |draft, _| {
            let Some(list) = draft.list() else { return false };
            let mut popped = Selection::default();
            let mut record_bytes = 0;
            for element in end.elements(list).take(count) {
                record_bytes += positioned_bytes(element.name);
                if record_bytes > EDIT_BYTES_LIMIT {
                    return false;
                }
                popped.push(element);
            }
            if take(list) {
                let stamp = self.inner.clock.mint_at(now_ms, Some(draft.newest()));
                draft.remove_selected(&popped, stamp);
            }
            true
        })
    }
}

#[cfg(test)]
mod tests {
    use std::iter::{once, repeat_n};

    use super::*;
    use crate::engine::testing::{engine_at, engines};
    use crate::protocols::replication::testing::Wire;

    const KEY: &[u8] = b"list";

    #[test]
    fn pushes_and_pops_equal_those_of_a_writer_and_have_short_records() {
        let ([a, b], slow) = (engines(), engine_at(1, 1_000_000).engine());
        let (quick, mut wire) = (a.engine(), Wire::connect(&a, &b));
        let push = |engine: &Engine, end, value: &[u8]| {
            engine.write(KEY, |key| key.list()?.push(end, once(value))).expect("it serves").expect("a list")
        };
        for _ in 0..10 {
            assert_eq!(push(&quick, End::Tail, b"v"), push(&slow, End::Tail, b"v"));
        }
        for turn in 0..90_u8 {
            let end = if turn.is_multiple_of(2) { End::Head } else { End::Tail };
            if turn.is_multiple_of(3) {
                let (mut popped, mut expected) = (Vec::new(), Vec::new());
                assert!(quick.pop_in_place(KEY, end, 1, &mut |list| {
                    popped.extend_from_slice(end.elements(list).next().expect("it is not empty").value);
                    true
                }));
                let count = slow.write(KEY, |key| key.list()?.pop(end, 1, |value| expected = value.to_vec()));
                assert_eq!((count, popped), (Ok(Ok(1)), expected));
            } else {
                assert_eq!(
                    quick.push_in_place(KEY, end, &once(&[turn][..])),
                    Some(push(&slow, end, &[turn]))
                );
            }
            assert_eq!(a.export(), slow.inner.export());
        }
        let (bytes, _) = wire.carry();
        assert!(bytes < 100 * 40, "{bytes}");
        assert_eq!(a.store.root_cell(), b.store.root_cell());
        assert_eq!(quick.push_in_place(b"absent", End::Tail, &once(&b"v"[..])), None);
    }

    #[test]
    fn pushes_and_pops_of_any_number_of_elements_send_only_those() {
        let [a, b] = engines();
        let engine = a.engine();
        let mut wire = Wire::connect(&a, &b);
        let values = |count: usize| repeat_n(&b"v"[..], count);
        assert_eq!(engine.push_elements(KEY, End::Tail, values(1), false), Ok(0));
        assert_eq!(engine.push_elements(KEY, End::Tail, values(2_000), true), Ok(2_000));
        wire.carry();
        for count in [2, 16, 63, 64, 83, 84, 129] {
            assert_eq!(engine.push_elements(KEY, End::Head, values(count), false), Ok(2_000 + count));
            assert_eq!(engine.pop_elements(KEY, End::Tail, count, &mut |_| false), Ok(true));
            assert_eq!(engine.pop_elements(KEY, End::Tail, count, &mut |_| true), Ok(true));
            let (bytes, _) = wire.carry();
            assert!(bytes < 500 + 150 * count, "{bytes} bytes for {count}");
            assert_eq!(a.store.root_cell(), b.store.root_cell());
        }
    }
}
