//! A shard's queue of tombstones and expired entries, in the order in which they were deleted or expired on
//! this node.

use std::collections::VecDeque;

use rumour_crdt::Hlc;

/// Minimum queue length at which it is worth pruning the tombstones of rewritten keys.
pub(in crate::replica::store) const PRUNE_LEN_MIN: usize = 256;

/// A dead record: its location, its version, and a local time at or after its deletion or expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::replica::store) struct QueuedTombstone {
    /// [`Hlc::MAX`] until [`TombstoneQueue::date`] is called.
    pub(in crate::replica::store) at: Hlc,
    pub(in crate::replica::store) hash: u64,
    pub(in crate::replica::store) version: u64,
    pub(in crate::replica::store) slot: u8,
}

impl QueuedTombstone {
    fn is_dated(&self) -> bool {
        self.at != Hlc::MAX
    }
}

/// The dead records of one shard, oldest first.
#[derive(Default)]
pub(in crate::replica::store) struct TombstoneQueue {
    queue: VecDeque<QueuedTombstone>,
    /// The records that were examined and must stay for now. They are older than those in `queue`.
    kept: VecDeque<QueuedTombstone>,
    /// Number of items at the back that may have no timestamp yet.
    undated: usize,
    prune_at: usize,
    /// The number of queued records that had been live, since the start. It wraps around.
    ended_values: u32,
}

impl TombstoneQueue {
    /// Queues a record that was just deleted or has just expired.
    pub(in crate::replica::store) fn push(&mut self, slot: usize, hash: u64, version: u64, was_live: bool) {
        self.ended_values = self.ended_values.wrapping_add(was_live.into());
        // The slot index of a shard fits in a `u8`.
        self.queue.push_back(QueuedTombstone { at: Hlc::MAX, hash, version, slot: slot as u8 });
        self.undated += 1;
    }

    /// Requeues a tombstone for a later retry. It keeps its timestamp, or one that is retried often would never go.
    pub(in crate::replica::store) fn put_back(&mut self, queued: QueuedTombstone) {
        self.queue.push_back(queued);
        if self.undated > 0 || !queued.is_dated() {
            self.undated += 1;
        }
    }

    /// Sets a tombstone aside until it is [restored](Self::restore).
    pub(in crate::replica::store) fn keep(&mut self, queued: QueuedTombstone) {
        self.kept.push_back(queued);
    }

    pub(in crate::replica::store) fn ended_values(&self) -> u32 {
        self.ended_values
    }

    pub(in crate::replica::store) fn kept(&self) -> usize {
        self.kept.len()
    }

    /// Returns the kept tombstones to the front of the queue if the oldest is from before `time`.
    pub(in crate::replica::store) fn restore(&mut self, time: Hlc) {
        if self.kept.front().is_some_and(|oldest| oldest.at < time) {
            std::mem::take(&mut self.kept).into_iter().rev().for_each(|queued| self.queue.push_front(queued));
        }
    }

    /// Removes and returns the oldest tombstone, regardless of its timestamp.
    pub(in crate::replica::store) fn pop(&mut self) -> Option<QueuedTombstone> {
        let oldest = self.queue.pop_front()?;
        self.undated = self.undated.min(self.queue.len());
        self.prune_at = self.prune_at.min(self.queue.len() * 2);
        Some(oldest)
    }

    /// Returns the slots and hashes of the queued tombstones, oldest first.
    pub(super) fn places(&self) -> impl Iterator<Item = (usize, u64)> + Clone {
        self.queue.iter().map(|queued| (usize::from(queued.slot), queued.hash))
    }

    pub(in crate::replica::store) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Returns whether the queue has tombstones to collect, or may have memory to release.
    pub(in crate::replica::store) fn needs_attention(&self) -> bool {
        !self.queue.is_empty() || !self.kept.is_empty() || self.queue.capacity() > PRUNE_LEN_MIN
    }

    /// Returns whether the queue has grown enough to be [pruned](Self::prune).
    pub(in crate::replica::store) fn is_full(&self) -> bool {
        self.queue.len() > self.prune_at.max(PRUNE_LEN_MIN)
    }

    /// Returns the capacity beyond four times the need of a shard with `dead` dead records. Zero right after
    /// [pruning](Self::prune).
    pub(in crate::replica::store) fn spare(&self, dead: usize) -> usize {
        self.queue.capacity().saturating_sub(2 * self.prune_at.max(2 * dead))
    }

    /// Returns the heap usage in bytes.
    pub(in crate::replica::store) fn bytes(&self) -> usize {
        (self.queue.capacity() + self.kept.capacity()) * size_of::<QueuedTombstone>()
    }

    /// Drops the queued tombstones that `keep` rejects because their keys were rewritten or flushed.
    pub(in crate::replica::store) fn prune(&mut self, mut keep: impl FnMut(&QueuedTombstone) -> bool) {
        self.kept.retain(&mut keep);
        self.kept.shrink_to_fit();
        self.queue.retain(&mut keep);
        self.undated = self.queue.iter().skip_while(|queued| queued.is_dated()).count();
        self.prune_at = self.queue.len() * 2;
        self.queue.shrink_to(self.prune_at);
    }

    /// Assigns the current time to tombstones without a timestamp. `now` must read the clock under the
    /// shard's lock, so that the time is not earlier than any deletion.
    pub(in crate::replica::store) fn date(&mut self, now: impl FnOnce() -> Hlc) {
        if self.undated > 0 {
            let now = now();
            let latest = self.queue.iter_mut().rev().take(self.undated);
            latest.filter(|queued| !queued.is_dated()).for_each(|queued| queued.at = now);
            self.undated = 0;
        }
    }

    /// Pops the oldest tombstone if its timestamp is strictly before `floor`. Equality is not enough, because
    /// a stalled clock can show the same time before and after a deletion.
    pub(in crate::replica::store) fn pop_covered(&mut self, floor: Hlc) -> Option<QueuedTombstone> {
        let covered = self.queue.front().is_some_and(|queued| queued.at < floor);
        covered.then(|| self.pop())?
    }
}
