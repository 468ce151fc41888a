//! Iteration over a part of a tree.

use std::ops::Range;

use super::{Record, Tree};

/// An iterator over what `read` returns for consecutive records. Skipping and counting visit no records, which
/// `Iterator::map` would.
pub(in crate::fields) struct Between<'a, T, F> {
    tree: &'a Tree<T>,
    ranks: Range<usize>,
    /// The record just before `ranks`, if it is known.
    front: Option<Record<'a, T>>,
    /// The record just after `ranks`, if it is known.
    back: Option<Record<'a, T>>,
    read: F,
}

impl<T> Tree<T> {
    /// Iterates over the records with these ranks, which must not exceed the length.
    pub(in crate::fields) fn between<'a, R, F: Fn(Record<'a, T>) -> R>(
        &'a self,
        ranks: Range<usize>,
        read: F,
    ) -> Between<'a, T, F> {
        Between { tree: self, ranks, front: None, back: None, read }
    }
}

impl<'a, T, R, F: Fn(Record<'a, T>) -> R> Iterator for Between<'a, T, F> {
    type Item = R;

    #[inline]
    fn next(&mut self) -> Option<R> {
        let rank = self.ranks.next()?;
        self.front = match self.front {
            Some(Record { chunk, slot }) if slot + 1 < chunk.len() => Some(Record { chunk, slot: slot + 1 }),
            _ => self.tree.at(rank),
        };
        self.front.map(&self.read)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }

    fn count(self) -> usize {
        self.ranks.len()
    }

    fn nth(&mut self, skipped: usize) -> Option<R> {
        if skipped > 0 {
            self.ranks.nth(skipped - 1);
            self.front = None;
        }
        self.next()
    }
}

impl<'a, T, R, F: Fn(Record<'a, T>) -> R> DoubleEndedIterator for Between<'a, T, F> {
    #[inline]
    fn next_back(&mut self) -> Option<R> {
        let rank = self.ranks.next_back()?;
        self.back = match self.back {
            Some(Record { chunk, slot }) if slot > 0 => Some(Record { chunk, slot: slot - 1 }),
            _ => self.tree.at(rank),
        };
        self.back.map(&self.read)
    }

    fn nth_back(&mut self, skipped: usize) -> Option<R> {
        if skipped > 0 {
            self.ranks.nth_back(skipped - 1);
            self.back = None;
        }
        self.next_back()
    }
}
