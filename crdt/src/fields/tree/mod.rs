//! A copy-on-write B+ tree of named records, whose leaves are chunks of bytes.
//!
//! A collection orders its elements in up to three trees: by the hash of the name, by score, and by expiry
//! time. A tree knows nothing about merging.

mod chunk;
mod iter;
mod node;
#[cfg(test)]
mod tests;

use std::fmt;
use std::ops::Range;

pub(super) use chunk::{Contents, NAME_BYTES_LIMIT, Record, Stored, TAIL_BYTES_LIMIT};
use node::Subtree;

use super::Name;

/// Records sorted by a 64-bit key and then by name. Finding a record or a rank takes logarithmic time.
///
/// A record is either *packed*, with some bytes after its name, or *whole*, with a shared name and a `T`.
/// Cloning takes constant time, and a change copies only the shared nodes on its path.
#[derive(Clone)]
pub(super) struct Tree<T> {
    root: Option<Subtree<T>>,
}

/// The contents of a whole record.
pub(super) trait Attachment: Clone {
    /// Returns the heap usage of the record in bytes.
    fn attached_bytes(&self, name: &[u8]) -> usize;
}

impl Attachment for () {
    /// The name is shared with the element, and counted there.
    fn attached_bytes(&self, _: &[u8]) -> usize {
        0
    }
}

/// Returns the indices of the sorted items that have this key. Unlike the probes of a binary search, these
/// do not depend on each other, so their cache misses overlap.
#[inline]
fn equal_keys<I>(items: &[I], key: u64, key_of: impl Fn(&I) -> u64) -> Range<usize> {
    const BLOCK: usize = 8;
    let blocks = items.as_chunks::<BLOCK>().0.iter().filter(|block| key_of(&block[BLOCK - 1]) < key).count();
    let within = items[blocks * BLOCK..].iter().take(BLOCK - 1).filter(|item| key_of(item) < key).count();
    let start = blocks * BLOCK + within;
    let rest = &items[start..];
    let is_equal = |item: &I| key_of(item) == key;
    // Hashes are unique, but many members may have one score.
    if rest.get(1).is_some_and(is_equal) {
        start..start + rest.partition_point(is_equal)
    } else {
        start..start + usize::from(rest.first().is_some_and(is_equal))
    }
}

impl<T> Tree<T> {
    pub(super) fn len(&self) -> usize {
        self.root.as_ref().map_or(0, |root| root.len)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.root.as_ref().map_or(0, |root| root.heap_bytes)
    }

    pub(super) fn get(&self, key: u64, name: &[u8]) -> Option<Record<'_, T>> {
        let chunk = self.root.as_ref()?.chunk_of(key, name, |_| {});
        Some(Record { chunk, slot: chunk.search(key, name).ok()? })
    }

    /// Returns the record with this key, in a tree that has never held two records with the same key.
    pub(super) fn get_unique(&self, key: u64) -> Option<Record<'_, T>> {
        let chunk = self.root.as_ref()?.chunk_of(key, &[], |_| {});
        Some(Record { chunk, slot: chunk.with_key(key).next()? })
    }

    pub(super) fn at(&self, rank: usize) -> Option<Record<'_, T>> {
        self.root.as_ref()?.at(rank)
    }

    /// Returns the number of records before a key and a name, and with `inclusive` also the record itself.
    pub(super) fn rank(&self, key: u64, name: &[u8], inclusive: bool) -> usize {
        let Some(root) = &self.root else { return 0 };
        let mut before = 0;
        match root.chunk_of(key, name, |len| before += len).search(key, name) {
            Ok(slot) => before + slot + usize::from(inclusive),
            Err(slot) => before + slot,
        }
    }

    /// Returns the ranks of each chunk that this tree does not share with `other`.
    pub(super) fn unshared_with(&self, other: &Self) -> Vec<Range<usize>> {
        let mut unshared = Vec::new();
        let mut start = 0;
        while let Some(first) = self.at(start) {
            let end = start + first.chunk.len();
            let theirs = other.get(first.key(), &first.name());
            if theirs.is_none_or(|theirs| !std::ptr::eq(theirs.chunk, first.chunk)) {
                unshared.push(start..end);
            }
            start = end;
        }
        unshared
    }

    /// Returns the number of records with a lower key, or with `inclusive` the same key.
    pub(super) fn rank_of_key(&self, key: u64, inclusive: bool) -> usize {
        key.checked_add(inclusive.into()).map_or(self.len(), |key| self.rank(key, &[], false))
    }
}

impl<T: Attachment> Tree<T> {
    /// Reads and changes a record in one descent. `change` receives the record if it exists, and returns the new
    /// contents, or `None` to remove it.
    pub(super) fn edit<'c>(
        &mut self,
        key: u64,
        name: &[u8],
        change: impl FnOnce(Option<Record<'_, T>>) -> Option<Contents<'c, T>>,
    ) {
        let mut change = Some(change);
        let root = self.root.get_or_insert_with(Subtree::empty);
        root.change(key, name, &mut |chunk| {
            let Some(change) = change.take() else { return };
            let found = chunk.search(key, name);
            let contents = change(found.ok().map(|slot| Record { chunk: &*chunk, slot }));
            chunk.set(found, key, name, contents);
        });
        if root.len == 0 {
            self.root = None;
        }
    }

    /// Inserts or replaces a record.
    fn put(&mut self, key: u64, name: &[u8], contents: Contents<'_, T>) {
        self.edit(key, name, |_| Some(contents));
    }

    pub(super) fn remove(&mut self, key: u64, name: &[u8]) {
        self.edit(key, name, |_| None);
    }
}

impl Tree<()> {
    /// Inserts a record that consists of its key and its name.
    pub(super) fn insert(&mut self, key: u64, name: Name<'_>) {
        let is_short = name.len() <= NAME_BYTES_LIMIT;
        let contents = if is_short { Contents::Packed(&[]) } else { Contents::Whole(name.to_shared(), ()) };
        self.put(key, &name, contents);
    }
}

impl<T> Default for Tree<T> {
    fn default() -> Self {
        Self { root: None }
    }
}

impl<T> fmt::Debug for Tree<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.between(0..self.len(), |record| (record.key(), record.name().as_bytes())))
            .finish()
    }
}
