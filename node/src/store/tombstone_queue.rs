//! The queue of what is dead in one shard: tombstones and expired entries, in the order in which they died here.

use std::collections::VecDeque;

use rumour_crdt::Hlc;

/// A queue shorter than this is not worth looking through for tombstones of keys that were written again.
pub(super) const PRUNE_FROM: usize = 256;

/// A death: which record, at which version, and when this node's clock had passed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct QueuedTombstone {
    /// [`Hlc::MAX`] until [`TombstoneQueue::date`] has been asked.
    pub(super) at: Hlc,
    pub(super) hash: u64,
    pub(super) version: u64,
    pub(super) slot: u8,
}

/// The deaths of one shard, oldest first.
#[derive(Default)]
pub(super) struct TombstoneQueue {
    queue: VecDeque<QueuedTombstone>,
    /// How many at the end have no date yet.
    undated: usize,
    prune_at: usize,
}

impl TombstoneQueue {
    /// Notes a death.
    pub(super) fn push(&mut self, slot: usize, hash: u64, version: u64) {
        // A shard has fewer slots than that.
        self.queue.push_back(QueuedTombstone { at: Hlc::MAX, hash, version, slot: slot as u8 });
        self.undated += 1;
    }

    /// Puts one back whose turn comes again, with the date that it had.
    pub(super) fn put_back(&mut self, queued: QueuedTombstone) {
        self.queue.push_back(queued);
        self.undated = 0;
    }

    /// Queues one anew that must stay for now.
    pub(super) fn push_again(&mut self, queued: QueuedTombstone) {
        self.push(queued.slot.into(), queued.hash, queued.version);
    }

    /// The oldest, whatever its date.
    pub(super) fn pop(&mut self) -> Option<QueuedTombstone> {
        let oldest = self.queue.pop_front()?;
        self.undated = self.undated.min(self.queue.len());
        self.prune_at = self.prune_at.min(self.queue.len() * 2);
        Some(oldest)
    }

    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Whether the queue has grown so much that it should be [pruned](Self::prune).
    pub(super) fn is_full(&self) -> bool {
        self.queue.len() > self.prune_at.max(PRUNE_FROM)
    }

    /// For how many tombstones it has room beyond four times what it needs, in a shard with so many dead records. None right after [pruning](Self::prune).
    pub(super) fn spare(&self, dead: usize) -> usize {
        self.queue.capacity().saturating_sub(2 * self.prune_at.max(2 * dead))
    }

    /// Bytes of heap.
    pub(super) fn bytes(&self) -> usize {
        self.queue.capacity() * size_of::<QueuedTombstone>()
    }

    /// Drops the queued tombstones that `keep` no longer knows: their keys were written again, or flushed.
    pub(super) fn prune(&mut self, mut keep: impl FnMut(&QueuedTombstone) -> bool) {
        self.queue.retain(&mut keep);
        self.undated = self.queue.iter().rev().take_while(|queued| queued.at == Hlc::MAX).count();
        self.prune_at = self.queue.len() * 2;
        self.queue.shrink_to(self.prune_at);
    }

    /// Gives those that have none the present time. Read it while the shard is locked: it must not lie before a death.
    pub(super) fn date(&mut self, now: impl FnOnce() -> Hlc) {
        if self.undated > 0 {
            let now = now();
            self.queue.iter_mut().rev().take(self.undated).for_each(|queued| queued.at = now);
            self.undated = 0;
        }
    }

    /// The oldest, if it lies before `floor`: not at it, as a clock may stand still and show one time before and after a death.
    pub(super) fn pop_covered(&mut self, floor: Hlc) -> Option<QueuedTombstone> {
        let covered = self.queue.front().is_some_and(|queued| queued.at < floor);
        covered.then(|| self.pop())?
    }
}
