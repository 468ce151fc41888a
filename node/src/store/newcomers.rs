//! Keys that came to a shard lately. Where what is used least goes, they are the first to, unless they are used before their turn: what is asked for once does
//! not push out what is asked for often.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering::Relaxed};

use super::probation::{Probation, Victim};

/// A shard tracks this many newcomers beyond its share.
const LEAST: usize = 64;

/// Where a newcomer lies.
#[derive(Debug, Clone, Copy)]
pub(super) struct Newcomer {
    pub(super) hash: u64,
    /// How many had come before it, in all shards.
    number: u32,
    pub(super) slot: u8,
}

/// What all shards count together.
#[derive(Debug, Default)]
pub(super) struct NewcomerCounts {
    /// How many there are.
    pub(super) present: AtomicUsize,
    /// How many have come, modulo the size of a number.
    come: AtomicU32,
    pub(super) probation: Probation,
}

/// The newcomers of one shard, oldest first. Some may be gone, or have come twice.
pub(super) struct Newcomers {
    queue: VecDeque<Newcomer>,
    /// The hash of the one that left the queue last.
    latest: u64,
    counts: Arc<NewcomerCounts>,
}

impl Newcomers {
    pub(super) fn new(counts: Arc<NewcomerCounts>) -> Self {
        Self { queue: VecDeque::new(), latest: 0, counts }
    }

    pub(super) fn push(&mut self, slot: usize, hash: u64) {
        // A shard has fewer slots than that.
        let number = self.counts.come.fetch_add(1, Relaxed);
        if self.queue.len() == self.queue.capacity() {
            // Doubling would waste memory that counts towards the limit.
            self.queue.reserve_exact(self.queue.len() / 8 + 2);
        }
        self.queue.push_back(Newcomer { hash, number, slot: slot as u8 });
        self.counts.present.fetch_add(1, Relaxed);
    }

    pub(super) fn oldest(&self) -> Option<Newcomer> {
        self.queue.front().copied()
    }

    /// Takes the oldest, and gives memory back when little is left.
    pub(super) fn pop(&mut self) -> Option<Newcomer> {
        let oldest = self.queue.pop_front()?;
        self.counts.present.fetch_sub(1, Relaxed);
        self.latest = oldest.hash;
        if self.queue.len() * 3 / 2 + 4 < self.queue.capacity() {
            self.queue.shrink_to(self.queue.len() * 9 / 8);
        }
        Some(oldest)
    }

    /// Whether so many have come after the oldest one.
    pub(super) fn has_one_before(&self, later: u32) -> bool {
        let come = self.counts.come.load(Relaxed);
        self.queue.front().is_some_and(|oldest| come.wrapping_sub(oldest.number) > later)
    }

    /// Whether there are more than are worth their memory in a shard with so many records.
    pub(super) fn are_too_many(&self, records: usize) -> bool {
        self.queue.len() > LEAST + self.counts.probation.tracked(records)
    }

    /// Counts the eviction of a key and returns its kind. An unused newcomer is evicted right after it has left the queue.
    pub(super) fn note_evicted(&self, hash: u64) -> Victim {
        let victim = if hash == self.latest { Victim::Newcomer } else { Victim::Settled };
        self.counts.probation.note_evicted(victim);
        victim
    }

    pub(super) fn note_returned(&self, victim: Victim) {
        self.counts.probation.note_returned(victim);
    }

    /// Bytes of heap.
    pub(super) fn bytes(&self) -> usize {
        self.queue.capacity() * size_of::<Newcomer>()
    }
}
