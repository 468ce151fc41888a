//! Compact storage for the elements of lists and streams, in the order of their names.
//!
//! A sequence knows nothing about merging. [`Fields`](crate::Fields) decides what it holds.

mod chunk;
mod iter;
mod nearby;
mod spares;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use chunk::{CHUNK_BYTES_LIMIT, Chunk, SLACK_BYTES, record_bytes};
pub use iter::ElementRange;

use crate::Stamp;
use crate::values::{is_entry, is_of_group};

/// An element of a list or an entry of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Element<'a> {
    /// The position, which identifies the element and sorts bytewise.
    pub name: &'a [u8],
    /// The stamp of the write that put the value.
    pub stamp: Stamp,
    /// The value.
    pub value: &'a [u8],
}

/// Elements sorted by name. Operations at either end take constant time. Finding a name takes logarithmic
/// time, and finding a rank sums the lengths of the chunks from the nearer end.
///
/// Clones share each chunk until one of them modifies it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sequence {
    /// No chunk is empty.
    chunks: VecDeque<Shared>,
    len: usize,
    /// The number of elements that belong to consumer groups.
    group_len: usize,
    /// The number of entries of a stream.
    entry_len: usize,
    /// Empty chunks for later pushes.
    spares: Vec<Arc<Chunk>>,
    /// The heap usage of the chunks and the spares.
    chunk_bytes: usize,
}

#[derive(Clone, Debug)]
struct Shared {
    /// The chunk's length, which can be read without a cache miss.
    len: usize,
    chunk: Arc<Chunk>,
}

impl Shared {
    #[inline]
    fn last_name(&self) -> &[u8] {
        self.chunk.name(self.len - 1)
    }
}

/// Returns `one < other`. Names are short and share long prefixes, so comparing words here beats a call of `memcmp`.
#[inline]
fn is_below(mut one: &[u8], mut other: &[u8]) -> bool {
    while let (Some((ours, our_rest)), Some((theirs, their_rest))) =
        (one.split_first_chunk::<8>(), other.split_first_chunk::<8>())
    {
        if ours != theirs {
            return u64::from_be_bytes(*ours) < u64::from_be_bytes(*theirs);
        }
        one = our_rest;
        other = their_rest;
    }
    let differing = one.iter().zip(other).find(|(ours, theirs)| ours != theirs);
    differing.map_or(one.len() < other.len(), |(ours, theirs)| ours < theirs)
}

/// The place of an element, or the end: the start of the chunk after the last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    chunk: usize,
    within: usize,
}

/// The sequence of a value that has no positions.
pub(crate) static EMPTY: Sequence = Sequence {
    chunks: VecDeque::new(),
    len: 0,
    group_len: 0,
    entry_len: 0,
    spares: Vec::new(),
    chunk_bytes: 0,
};

impl Sequence {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn group_len(&self) -> usize {
        self.group_len
    }

    pub(crate) fn entry_len(&self) -> usize {
        self.entry_len
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        size_of::<Self>() + self.chunk_bytes
    }

    pub(crate) fn end(&self) -> Place {
        Place { chunk: self.chunks.len(), within: 0 }
    }

    fn chunk(&self, at: usize) -> &Chunk {
        &self.chunks[at].chunk
    }

    pub(crate) fn at(&self, place: Place) -> Option<Element<'_>> {
        self.chunks.get(place.chunk).map(|shared| shared.chunk.at(place.within))
    }

    /// Returns the place of the first element whose name does not satisfy `is_before`.
    pub(crate) fn place(&self, is_before: impl Fn(&[u8]) -> bool) -> Place {
        let (Some(first), Some(last)) = (self.chunks.front(), self.chunks.back()) else { return self.end() };
        let ends_before = |shared: &Shared| is_before(shared.last_name());
        if !is_before(first.chunk.name(0)) {
            return Place::default();
        } else if ends_before(last) {
            return self.end();
        }
        let chunk = if is_before(last.chunk.name(0)) {
            // A pop at the tail looks for the last element.
            if is_before(last.chunk.name(last.len.saturating_sub(2))) {
                return Place { chunk: self.chunks.len() - 1, within: last.len - 1 };
            }
            self.chunks.len() - 1
        } else if !ends_before(first) {
            0
        } else {
            self.chunks.partition_point(ends_before)
        };
        Place { chunk, within: self.chunk(chunk).partition_point(is_before) }
    }

    /// Returns the place that `name` has or would get, and the element if it is present.
    pub(crate) fn find(&self, name: &[u8]) -> (Place, Option<Element<'_>>) {
        let is_before = |other: &[u8]| is_below(other, name);
        let place =
            if is_of_group(name) { self.place_of_kind(name[1], is_before) } else { self.place(is_before) };
        (place, self.at(place).filter(|element| element.name == name))
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<Element<'_>> {
        self.find(name).1
    }

    /// Returns the place of the element with this rank, or the end if there is none.
    pub(crate) fn place_of_rank(&self, rank: usize) -> Place {
        let chunks = self.chunks.iter().enumerate();
        if rank < self.len / 2 {
            let mut within = rank;
            for (chunk, shared) in chunks {
                if within < shared.len {
                    return Place { chunk, within };
                }
                within -= shared.len;
            }
        } else if rank < self.len {
            let mut start = self.len;
            for (chunk, shared) in chunks.rev() {
                start -= shared.len;
                if start <= rank {
                    return Place { chunk, within: rank - start };
                }
            }
        }
        self.end()
    }

    pub(crate) fn between(&self, places: Range<Place>) -> ElementRange<'_> {
        ElementRange::new(self, places)
    }

    pub(crate) fn iter(&self) -> ElementRange<'_> {
        self.between(Place::default()..self.end())
    }

    /// Iterates over all elements, each with the element of the same name in `other`. A run of names that both
    /// have is compared without searching.
    pub(crate) fn paired<'a, 'b>(
        &'a self,
        other: &'b Self,
    ) -> impl Iterator<Item = (Element<'a>, Option<Element<'b>>)> {
        let mut ahead = other.iter();
        self.iter().map(move |ours| {
            let next = ahead.next().filter(|theirs| theirs.name == ours.name);
            let search = || {
                let (place, found) = other.find(ours.name);
                ahead = other.between(place..other.end());
                found.and_then(|_| ahead.next())
            };
            (ours, next.or_else(search))
        })
    }

    /// Inserts an element at the place that [`find`](Self::find) returned for its name.
    pub(crate) fn insert(&mut self, place: Place, element: Element<'_>) {
        self.group_len += usize::from(is_of_group(element.name));
        self.entry_len += usize::from(is_entry(element.name));
        self.store(place, element);
    }

    /// Replaces the element at `place` by one of the same name.
    pub(crate) fn replace(&mut self, place: Place, element: Element<'_>) {
        if self.chunk(place.chunk).at(place.within).value.len() == element.value.len() {
            self.change(place.chunk, |chunk| chunk.overwrite(place.within, element));
        } else {
            self.remove(place);
            let (place, _) = self.find(element.name);
            self.insert(place, element);
        }
    }

    fn store(&mut self, Place { chunk: at, within }: Place, element: Element<'_>) {
        let bytes = record_bytes(element);
        let is_at_end = within == 0 && (at == 0 || at == self.chunks.len());
        // The pending entries of a group are queues, although they lie in the middle.
        let is_push = is_at_end || is_of_group(element.name);
        let has_room = |at: usize| self.chunks.get(at).is_some_and(|shared| shared.chunk.has_room(bytes));
        if within == 0 && at > 0 && has_room(at - 1) {
            self.change(at - 1, |chunk| chunk.insert(chunk.len(), element, is_push));
        } else if has_room(at) {
            self.change(at, |chunk| chunk.insert(within, element, is_push));
        } else if within == 0 {
            for full in at.saturating_sub(1)..self.chunks.len().min(at + 1) {
                // Shrinking a shared chunk would copy it, and it may hold a large value.
                if Arc::strong_count(&self.chunks[full].chunk) == 1 {
                    self.change(full, Chunk::shrink);
                }
            }
            let is_queued = is_at_end && !is_of_group(element.name);
            let mut chunk = if is_queued { self.chunk_for_pushes(bytes) } else { Arc::default() };
            Arc::make_mut(&mut chunk).insert(0, element, false);
            self.insert_chunk(at, chunk);
        } else {
            let old = self.remove_chunk(at);
            let before = old.elements(0..within);
            let after = old.elements(within..old.len());
            if old.live_bytes() + bytes <= CHUNK_BYTES_LIMIT {
                self.insert_chunk(at, Arc::new(Chunk::of(before.chain([element]).chain(after))));
            } else {
                self.insert_chunk(at, Arc::new(Chunk::of(before)));
                self.insert_chunk(at + 1, Arc::new(Chunk::of(after)));
                self.store(Place { chunk: at + 1, within: 0 }, element);
                self.join_if_small(at + 1);
                self.join_if_small(at.saturating_sub(1));
            }
        }
    }

    /// Removes the element at `place`.
    pub(crate) fn remove(&mut self, Place { chunk: at, within }: Place) {
        let name = self.chunk(at).name(within);
        let is_of_group = is_of_group(name);
        let is_entry = is_entry(name);
        self.group_len -= usize::from(is_of_group);
        self.entry_len -= usize::from(is_entry);
        let is_draining = self.spares_limit() > 0 && !is_of_group && self.is_end(Place { chunk: at, within });
        let is_inner = !is_draining && at > 0 && at + 1 < self.chunks.len();
        if self.chunks[at].len == 1 {
            let emptied = self.remove_chunk(at);
            if is_draining {
                self.keep_spare(emptied);
            }
            if self.chunks.capacity() / 4 > self.chunks.len().max(4) {
                self.chunks.shrink_to(2 * self.chunks.len());
            }
        } else {
            self.change(at, |chunk| {
                chunk.remove(within);
                // A chunk at the end of a queue is usually about to be emptied, so it is compacted late.
                let is_sparse = if is_inner && !is_of_group {
                    chunk.unused_bytes() > chunk.live_bytes() / 8
                } else {
                    // Removing the latest record leaves no dead bytes, but does leave its room.
                    chunk.dead_bytes() > chunk.live_bytes().max(SLACK_BYTES)
                        || chunk.unused_bytes() > chunk.unused_limit()
                };
                if is_sparse && !is_draining {
                    *chunk = chunk.compacted();
                }
            });
        }
        if is_inner {
            self.join_if_small(at);
            self.join_if_small(at - 1);
        }
        self.free_excess_spares();
    }

    /// Returns whether an element is the last one, or starts a chunk that only consumer groups precede.
    fn is_end(&self, Place { chunk: at, within }: Place) -> bool {
        let is_first = within == 0 && (at == 0 || is_of_group(self.chunks[at - 1].last_name()));
        is_first || at + 1 == self.chunks.len() && within + 1 == self.chunks[at].len
    }

    /// Joins chunk `at` with the next one if together they fill at most half a chunk.
    fn join_if_small(&mut self, at: usize) {
        if at + 1 < self.chunks.len()
            && self.chunk(at).live_bytes() + self.chunk(at + 1).live_bytes() <= CHUNK_BYTES_LIMIT / 2
        {
            let next = self.remove_chunk(at + 1);
            self.change(at, |chunk| {
                *chunk = Chunk::of(chunk.elements(0..chunk.len()).chain(next.elements(0..next.len())));
            });
        }
    }

    /// Modifies a chunk, copying it first if it is shared.
    fn change(&mut self, at: usize, change: impl FnOnce(&mut Chunk)) {
        let shared = &mut self.chunks[at];
        self.len -= shared.len;
        self.chunk_bytes -= shared.chunk.heap_bytes();
        change(Arc::make_mut(&mut shared.chunk));
        shared.len = shared.chunk.len();
        self.len += shared.len;
        self.chunk_bytes += shared.chunk.heap_bytes();
    }

    fn insert_chunk(&mut self, at: usize, chunk: Arc<Chunk>) {
        self.len += chunk.len();
        self.chunk_bytes += chunk.heap_bytes();
        self.chunks.insert(at, Shared { len: chunk.len(), chunk });
    }

    fn remove_chunk(&mut self, at: usize) -> Arc<Chunk> {
        let Shared { len, chunk } =
            self.chunks.remove(at).unwrap_or_else(|| unreachable!("the chunk exists"));
        self.len -= len;
        self.chunk_bytes -= chunk.heap_bytes();
        chunk
    }
}
