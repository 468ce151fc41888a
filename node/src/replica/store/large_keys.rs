//! What a read compares instead of the members of a large collection.

use rumour_crdt::reconcile::Position;
use rumour_crdt::{ActorId, Hlc, Stamp};

use super::Store;
use super::layout::record::Record;
use crate::replica::progress::ANY_WRITER;

/// The memory above which a collection is large. A smaller one is cheaper to send than to wait for.
const LARGE_BYTES: usize = 8 * 1024;

/// The state of a large collection, without its members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LargeKey {
    pub(crate) version: u64,
    pub(crate) epoch: Stamp,
    /// The writers whose deltas it has merged, each with a time that none of those exceeds. Writes that all owners
    /// have may be left out.
    pub(crate) writes: Vec<(ActorId, Hlc)>,
}

fn is_large(record: &Record) -> bool {
    record.elements() > 0 && record.heap_bytes() > LARGE_BYTES
}

impl Store {
    /// Returns the version of the entry in memory at a position, and whether it is a large collection.
    pub(crate) fn version_and_size_at(&self, at: Position) -> Option<(u64, bool)> {
        self.record_at(at, |record, actors| (record.version(actors), is_large(record)))
    }

    pub(crate) fn is_large_at(&self, at: Position) -> bool {
        self.record_at(at, |record, _| is_large(record)) == Some(true)
    }

    pub(crate) fn large_key_at(&self, at: Position) -> Option<LargeKey> {
        let found = self.record_at(at, |record, actors| {
            is_large(record).then(|| {
                record.with_writes(actors, |entry, writes| {
                    let known = writes.as_slice().iter().filter(|(writer, _)| *writer != ANY_WRITER);
                    LargeKey {
                        version: entry.version(),
                        epoch: entry.stamp(),
                        writes: known.copied().collect(),
                    }
                })
            })
        });
        found??
    }
}
