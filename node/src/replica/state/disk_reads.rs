//! Reads evicted entries back from the disk tier before they are used, merged or sent.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rumour_crdt::Entry;
use rumour_crdt::reconcile::Position;
use tokio::time::Instant;

use super::Replica;
use crate::cluster::slot::SLOTS;
use crate::replica::key_signals::Signal;
use crate::replica::source::journal;
use crate::replica::store::disk::DiskEntry;
use crate::replica::store::{Delivery, Pinned};

const CONCURRENT_READS: usize = 32;

/// The approximate maximum bytes and time for one batch of disk reads.
#[derive(Clone, Copy)]
struct Limit {
    bytes: usize,
    time: Duration,
}

/// The limit for one response to a peer.
const PEER_RESPONSE_LIMIT: Limit = Limit { bytes: 1 << 20, time: Duration::from_millis(500) };

/// A response to a peer also loads at most this fraction (1/n) of the memory limit, so that a small cache
/// keeps its hot keys.
const PEER_RESPONSE_SHARE: u64 = 16;

/// The limit for one operation or batch. Keys beyond the limit are treated as evicted.
const OPERATION_LIMIT: Limit = Limit { bytes: 64 << 20, time: Duration::from_secs(2) };

impl Replica {
    /// Loads the `keys` that are on disk. The keys must be pinned.
    pub(crate) async fn read_keys_from_disk(&self, keys: &[Bytes]) {
        if self.store.disk().is_some() {
            let positions: Vec<Position> = keys.iter().map(|key| self.store.position(key)).collect();
            // Box the future so that reads without a disk tier keep small futures.
            Box::pin(self.read_from_disk(&positions, OPERATION_LIMIT)).await;
        }
    }

    /// Loads the local state that `entries` must be merged with, and pins it until the returned guard is
    /// dropped.
    pub(crate) async fn load_for_merge(&self, entries: &[(Bytes, Entry)]) -> Option<Pinned<'_>> {
        self.store.disk()?.catch_up().await;
        // An entry that is replaced entirely need not be read, and a key that is not here yet need not be
        // pinned.
        let meets = |(key, entry): &(Bytes, Entry)| match journal::subject_of(key) {
            Some(subject) => Some(self.store.position(subject)),
            None if entry.is_patch() => Some(self.store.position(key)),
            None => (self.store.epoch_of(key) >= Some(entry.stamp().time)).then(|| self.store.position(key)),
        };
        let positions: Vec<Position> = entries.iter().filter_map(meets).collect();
        let (mut pinned, read) = self.read_from_disk(&positions, OPERATION_LIMIT).await;
        // Pin the unread keys too, so that no older value takes their place.
        pinned.add(&positions[read..]);
        Some(pinned)
    }

    /// Loads and pins as many of a peer's requested keys as fit in one response, and truncates `asked` to
    /// those. The peer requests the rest again.
    pub(crate) async fn load_for_peer<T>(
        &self,
        asked: &mut Vec<T>,
        position: impl Fn(&T) -> Position,
    ) -> Option<Pinned<'_>> {
        self.store.disk()?;
        let positions: Vec<Position> = asked.iter().map(position).collect();
        let share = usize::try_from(self.store.memory_use().max_bytes / PEER_RESPONSE_SHARE)
            .ok()
            .filter(|bytes| *bytes > 0);
        let bytes_limit =
            share.map_or(PEER_RESPONSE_LIMIT.bytes, |share| share.min(PEER_RESPONSE_LIMIT.bytes));
        let (pinned, read) =
            self.read_from_disk(&positions, Limit { bytes: bytes_limit, ..PEER_RESPONSE_LIMIT }).await;
        asked.truncate(read.max(1));
        Some(pinned)
    }

    /// Signals the expiries of the keys that are only on disk, which the store cannot name. `signalled_ms` is the time
    /// up to which that is done, or `None` while there is no need. The index must keep later entries.
    pub(crate) async fn signal_expiries_on_disk(&self, signalled_ms: &mut Option<u64>) {
        let Some(disk) = self.store.disk().filter(|_| self.signals.is_notifying()) else {
            *signalled_ms = None;
            return;
        };
        let now_ms = self.clock.due_ms();
        let expired = self.store.expired_on_disk(signalled_ms.replace(now_ms).unwrap_or(now_ms), now_ms);
        for next in expired.chunks(CONCURRENT_READS) {
            let copies = join_all(next.iter().map(|(hash, version)| disk.copy(*hash, *version))).await;
            // A key that the disk has lost counts as evicted.
            for (key, entry) in copies.into_iter().flatten().flatten() {
                self.signals.push(&key, Signal::Expired(entry.expiry()));
            }
        }
    }

    /// Loads and pins as many of `positions` as the limit allows. Returns the pins and their count.
    async fn read_from_disk(&self, positions: &[Position], limit: Limit) -> (Pinned<'_>, usize) {
        let mut pinned = Pinned::new(&self.store);
        let began = Instant::now();
        let mut read = 0;
        let mut bytes = 0;
        while read < positions.len() && bytes < limit.bytes && began.elapsed() < limit.time {
            // Start with small batches, because the entries may be large.
            let next = &positions[read..positions.len().min(read + (read + 1).min(CONCURRENT_READS))];
            read += next.len();
            pinned.add(next);
            bytes += join_all(next.iter().map(|at| self.bring_back(*at)))
                .await
                .into_iter()
                .flatten()
                .sum::<usize>();
        }
        (pinned, read)
    }

    /// Loads one entry from disk, and returns its memory size in bytes.
    async fn bring_back(&self, at: Position) -> Option<usize> {
        // A peer may send an out-of-range slot.
        let listed =
            (usize::from(at.slot) < SLOTS).then(|| self.store.on_disk_at(at, self.clock.due_ms()))??;
        let Some(DiskEntry { key, entry, hidden }) = self.store.disk()?.read(at.hash, listed.version).await
        else {
            self.store.unlist_if_lost(listed);
            return None;
        };
        let bytes = key.len() + entry.heap_bytes();
        self.store.apply(&key, entry, self.clock.due_ms(), Delivery::FromDisk(hidden), |_, _| false);
        self.journal().on_journal_change(&key);
        Some(bytes)
    }
}
