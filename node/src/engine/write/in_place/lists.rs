//! Pushes and pops one element of an existing list.

use rumour_crdt::{List, PayloadRef, Position};
use smallvec::SmallVec;

use super::EDIT_BYTES_LIMIT;
use crate::engine::types::positioned_bytes;
use crate::engine::{End, Engine};

impl Engine {
    /// Returns the new length, or `None` if nothing has changed and the push takes a writer.
    pub(crate) fn push_in_place(&self, key: &[u8], end: End, value: &[u8]) -> Option<usize> {
        let now_ms = self.now_ms();
        let mut len = None;
        let is_done = value.len() <= EDIT_BYTES_LIMIT
            && self.rewrite_positions(key, now_ms, &mut |draft, _| {
                let has_room =
                    |bytes: usize| self.limits().check_payload(bytes + positioned_bytes(value)).is_ok();
                len = draft.list().filter(|_| draft.large_bytes().is_some_and(has_room)).map(List::len);
                if len.is_some() {
                    let stamp = self.inner.clock.mint_at(now_ms, Some(draft.newest()));
                    let position =
                        if end == End::Head { Position::head(stamp) } else { Position::tail(stamp) };
                    draft.put(position.as_ref(), PayloadRef::Bytes(value), stamp);
                }
                len.is_some()
            });
        len.filter(|_| is_done).map(|before| before + 1)
    }

    /// Calls `take` with the element at one end, and removes it if that returns `true`. Returns `false` without
    /// calling it if the pop takes a writer.
    pub(crate) fn pop_in_place(&self, key: &[u8], end: End, take: &mut dyn FnMut(&[u8]) -> bool) -> bool {
        let now_ms = self.now_ms();
        self.rewrite_positions(key, now_ms, &mut |draft, _| {
            let Some(mut elements) = draft.list().map(List::iter) else { return false };
            let Some(element) = (if end == End::Head { elements.next() } else { elements.next_back() })
            else {
                return false;
            };
            if take(element.value) {
                let name = SmallVec::<[u8; 32]>::from_slice(element.name);
                draft.remove(&name, self.inner.clock.mint_at(now_ms, Some(draft.newest())));
            }
            true
        })
    }
}

#[cfg(test)]
mod tests {
    use std::iter::once;

    use super::*;
    use crate::engine::testing::{engine_at, engines};
    use crate::services::replication::testing::Wire;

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
                assert!(quick.pop_in_place(KEY, end, &mut |value| {
                    popped.extend_from_slice(value);
                    true
                }));
                let count = slow.write(KEY, |key| key.list()?.pop(end, 1, |value| expected = value.to_vec()));
                assert_eq!((count, popped), (Ok(Ok(1)), expected));
            } else {
                assert_eq!(quick.push_in_place(KEY, end, &[turn]), Some(push(&slow, end, &[turn])));
            }
            assert_eq!(a.export(), slow.inner.export());
        }
        let (bytes, _) = wire.carry();
        assert!(bytes < 100 * 40, "{bytes}");
        assert_eq!(a.store.root_cell(), b.store.root_cell());
        assert_eq!(quick.push_in_place(b"absent", End::Tail, b"v"), None);
    }
}
