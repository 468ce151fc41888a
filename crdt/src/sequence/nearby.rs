//! Finds the elements of consumer groups.
//!
//! A group's commands visit several queues in the middle of the sequence, and each visit to a queue is close to the one
//! before. A search therefore starts where the last one for that kind of element ended, and usually takes a few
//! comparisons however long the sequence is.

use std::cell::Cell;

use super::{Place, Sequence};

/// The number of elements that are compared one by one.
const WINDOW: usize = 5;
const KINDS: usize = 8;

thread_local! {
    /// The latest result for each kind of element. It may belong to another sequence, which only costs time.
    static HINTS: [Cell<Place>; KINDS] = const { [const { Cell::new(Place { chunk: 0, within: 0 }) }; KINDS] };
}

impl Sequence {
    /// Like [`place`](Self::place), for an element of a `kind`.
    #[inline]
    pub(super) fn place_of_kind(&self, kind: u8, is_before: impl Fn(&[u8]) -> bool + Copy) -> Place {
        HINTS.with(|hints| {
            let hint = &hints[usize::from(kind) % KINDS];
            let place = self.place_near(hint.get(), is_before).unwrap_or_else(|| self.place(is_before));
            hint.set(place);
            place
        })
    }

    /// Returns `None` unless the place is in the chunk of `hint`.
    fn place_near(&self, hint: Place, is_before: impl Fn(&[u8]) -> bool + Copy) -> Option<Place> {
        let shared = self.chunks.get(hint.chunk)?;
        let chunk = &shared.chunk;
        let first = hint.within.min(shared.len).saturating_sub(1);
        let follows_previous = || hint.chunk == 0 || is_before(self.chunks[hint.chunk - 1].last_name());
        let follows = if first == 0 { follows_previous() } else { is_before(chunk.name(first - 1)) };
        let end = if follows { shared.len.min(first + WINDOW) } else { first };
        let within = (first..end).find(|at| !is_before(chunk.name(*at))).or_else(|| {
            let is_inside = !is_before(shared.last_name()) && (follows || follows_previous());
            is_inside.then(|| chunk.partition_point(is_before))
        })?;
        Some(Place { chunk: hint.chunk, within })
    }
}
