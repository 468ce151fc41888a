//! Keys that were recently added to a shard. Under LFU they are evicted first unless they are used before
//! their turn, so that keys requested once do not displace keys requested often.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering::Relaxed};

use super::probation::{Ghost, Probation, Victim};
use super::victims::BATCH_VICTIMS;

/// A shard tracks this many newcomers beyond its share.
const LEAST: usize = 64;
/// The unit of a newcomer's size.
const UNIT_BYTES: usize = 32;
/// The memory of an entry apart from its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// The location of a newcomer.
#[derive(Debug, Clone, Copy)]
pub(in crate::replica::store) struct Newcomer {
    pub(in crate::replica::store) hash: u64,
    /// The number of newcomers that arrived before this one, in all shards.
    number: u32,
    /// Its size when it arrived.
    units: u16,
    pub(in crate::replica::store) slot: u8,
}

/// Newcomer counts shared by all shards.
#[derive(Debug, Default)]
pub(in crate::replica::store) struct NewcomerCounts {
    /// The current number of newcomers.
    pub(in crate::replica::store) present: AtomicUsize,
    units: AtomicUsize,
    /// The total number of arrivals. It wraps around.
    come: AtomicU32,
    pub(in crate::replica::store) probation: Probation,
    /// Whether the limit is so far that every present newcomer would have left the queue before it is reached.
    pub(super) is_idle: AtomicBool,
}

impl NewcomerCounts {
    /// Returns whether the newcomers take more than their share of `bytes`.
    pub(super) fn exceed_share_of(&self, bytes: usize) -> bool {
        self.units.load(Relaxed) * UNIT_BYTES > self.probation.share_of(bytes)
    }
}

/// The newcomers of one shard, oldest first. The queue may hold removed keys and duplicates.
pub(in crate::replica::store) struct Newcomers {
    queue: VecDeque<Newcomer>,
    /// The hash of the newcomer that left the queue last.
    latest: u64,
    counts: Arc<NewcomerCounts>,
}

impl Newcomers {
    pub(in crate::replica::store) fn new(counts: Arc<NewcomerCounts>) -> Self {
        Self { queue: VecDeque::new(), latest: 0, counts }
    }

    pub(super) fn probation(&self) -> &Probation {
        &self.counts.probation
    }

    pub(super) fn is_idle(&self) -> bool {
        self.counts.is_idle.load(Relaxed)
    }

    /// Adds a key whose name and value take `bytes`.
    pub(in crate::replica::store) fn push(&mut self, slot: usize, hash: u64, bytes: usize) {
        let units = u16::try_from((bytes + ENTRY_OVERHEAD_BYTES) / UNIT_BYTES).unwrap_or(u16::MAX);
        let number = self.counts.come.fetch_add(1, Relaxed);
        if self.queue.len() == self.queue.capacity() {
            // Doubling would waste memory that counts towards the limit.
            self.queue.reserve_exact(self.queue.len() / 8 + 2);
        }
        // The slot fits into a `u8`, because a shard has fewer than 256 slots.
        self.queue.push_back(Newcomer { hash, number, units, slot: slot as u8 });
        self.counts.units.fetch_add(units.into(), Relaxed);
        self.counts.present.fetch_add(1, Relaxed);
    }

    /// Returns the slot and hash of each newcomer after which more than `later` have arrived, oldest first.
    pub(in crate::replica::store) fn older_than(
        &self,
        later: u32,
    ) -> impl Iterator<Item = (usize, u64)> + Clone {
        let come = self.counts.come.load(Relaxed);
        let older = self.queue.iter().take_while(move |one| come.wrapping_sub(one.number) > later);
        older.map(|one| (usize::from(one.slot), one.hash))
    }

    /// Removes the oldest newcomer, and frees memory if the queue has much spare capacity. In a shard of many
    /// `records`, the room of one batch of victims stays, or each batch would cause several reallocations.
    pub(in crate::replica::store) fn pop(&mut self, records: usize) -> Option<Newcomer> {
        let oldest = self.queue.pop_front()?;
        self.counts.present.fetch_sub(1, Relaxed);
        self.counts.units.fetch_sub(oldest.units.into(), Relaxed);
        self.latest = oldest.hash;
        let spare = (records / 16).min(BATCH_VICTIMS);
        if self.queue.len() * 3 / 2 + 4 + spare < self.queue.capacity() {
            self.queue.shrink_to(self.queue.len() * 9 / 8 + spare);
        }
        Some(oldest)
    }

    /// Returns whether at least `later` newcomers have arrived after the oldest one.
    pub(in crate::replica::store) fn has_newer_than_oldest(&self, later: u32) -> bool {
        self.older_than(later).next().is_some()
    }

    /// Returns whether the queue is longer than is worth its memory in a shard of `records` records.
    pub(in crate::replica::store) fn is_oversized(&self, records: usize) -> bool {
        self.queue.len() > LEAST + records / 16 + self.probation().share_of(records)
    }

    /// Counts the eviction of a key. An unused newcomer is evicted right after it has left the queue.
    pub(super) fn handle_eviction(&self, hash: u64) -> Ghost {
        self.probation().handle_eviction(if hash == self.latest { Victim::Newcomer } else { Victim::Settled })
    }

    /// Returns the heap size in bytes.
    pub(in crate::replica::store) fn bytes(&self) -> usize {
        self.queue.capacity() * size_of::<Newcomer>()
    }
}
