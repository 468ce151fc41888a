//! The incremental descent from slots to their keys, the leaves of the Merkle tree.

use super::{Position, Replica};

/// Number of keys to scan before yielding to other tasks: about 1 ms if every key is a cache miss. A slot is
/// always scanned in one step, however many keys it has.
const KEYS_PER_STEP: usize = 8_000;

/// Slots in ascending order, each with the index of its group.
pub(crate) type Located = Vec<(u16, usize)>;

/// A summary that is built by adding keys one at a time.
pub(crate) trait Summary {
    fn add(&mut self, group: usize, at: Position, version: u64);
}

/// A scan in progress that builds a summary of all keys in some slots.
pub(crate) struct Scan<S> {
    pub(crate) slots: Located,
    pub(crate) summary: S,
    next: usize,
}

impl<S: Summary> Scan<S> {
    /// Starts a scan. `summary` must be empty.
    pub(crate) fn new(slots: Located, summary: S) -> Self {
        Self { slots, summary, next: 0 }
    }

    /// Scans the next slots. Returns whether the scan is complete.
    pub(crate) fn step(&mut self, replica: &impl Replica) -> bool {
        let mut keys = 0;
        while keys < KEYS_PER_STEP {
            let Some((slot, group)) = self.slots.get(self.next).copied() else { return true };
            self.next += 1;
            replica.scan(slot, |hash, version| {
                keys += 1;
                self.summary.add(group, Position { slot, hash }, version);
            });
        }
        false
    }
}
