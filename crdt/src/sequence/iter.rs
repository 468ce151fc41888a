//! Iteration over a part of a sequence.

use std::ops::Range;

use super::{Element, Place, Sequence};

/// An iterator over consecutive elements of a list or a stream, from either end.
#[derive(Clone, Debug)]
pub struct ElementRange<'a> {
    sequence: &'a Sequence,
    places: Range<Place>,
}

impl<'a> ElementRange<'a> {
    pub(super) fn new(sequence: &'a Sequence, places: Range<Place>) -> Self {
        Self { sequence, places }
    }
}

impl<'a> Iterator for ElementRange<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        if self.places.is_empty() {
            return None;
        }
        let Place { chunk, within } = self.places.start;
        let shared = &self.sequence.chunks[chunk];
        self.places.start = if within + 1 < shared.len {
            Place { chunk, within: within + 1 }
        } else {
            Place { chunk: chunk + 1, within: 0 }
        };
        Some(shared.chunk.at(within))
    }

    /// Counts the elements without visiting them.
    fn count(self) -> usize {
        if self.places.is_empty() {
            return 0;
        }
        let Range { start, end } = self.places;
        let chunks = self.sequence.chunks.range(start.chunk..end.chunk);
        chunks.map(|shared| shared.len).sum::<usize>() + end.within - start.within
    }
}

impl<'a> DoubleEndedIterator for ElementRange<'a> {
    #[inline]
    fn next_back(&mut self) -> Option<Element<'a>> {
        if self.places.is_empty() {
            return None;
        }
        self.places.end = match self.places.end {
            Place { chunk, within: 0 } => {
                Place { chunk: chunk - 1, within: self.sequence.chunks[chunk - 1].len - 1 }
            }
            Place { chunk, within } => Place { chunk, within: within - 1 },
        };
        self.sequence.at(self.places.end)
    }
}
