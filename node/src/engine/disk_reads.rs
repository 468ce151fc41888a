//! Bringing back from disk what was evicted, before it is read, given to a peer or merged with what arrives. The rest of the node knows of memory only.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use rumour_crdt::Entry;
use rumour_crdt::reconcile::Position;
use tokio::time::Instant;

use super::{Engine, EngineState};
use crate::cluster::slot::SLOTS;
use crate::disk::Stored;
use crate::source::journal;
use crate::store::{Brought, Pinned};

const READS_AT_ONCE: usize = 32;

/// How much is brought back in one go, about, and for how long.
type Limit = (usize, Duration);
/// A peer is given so much at a time.
const GIVEN: Limit = (1 << 20, Duration::from_millis(500));
/// And one part in so many of a small memory, whose hot keys have to stay.
const GIVEN_SHARE: u64 = 16;
/// For one operation or one batch. The rest is treated as evicted.
const NEEDED: Limit = (64 << 20, Duration::from_secs(2));

impl Engine {
    /// What one who writes should wait for, while memory evicts faster than the disk takes it.
    #[inline]
    pub(crate) fn disk_backlog(&self) -> Option<BoxFuture<'_, ()>> {
        self.inner.store.disk().filter(|disk| disk.is_behind()).map(|disk| Box::pin(disk.catch_up()) as _)
    }
}

impl EngineState {
    /// Brings back those of these keys that lie on disk. They must be pinned.
    pub(super) async fn read_keys_from_disk(&self, keys: &[Bytes]) {
        if self.store.disk().is_some() {
            let positions: Vec<Position> = keys.iter().map(|key| self.store.position(key)).collect();
            // In a box: futures of reads without a disk stay small.
            Box::pin(self.read_from_disk(&positions, NEEDED)).await;
        }
    }

    /// Has in memory what these entries have to be merged with, until what is given is dropped.
    pub(crate) async fn ready_to_merge(&self, entries: &[(Bytes, Entry)]) -> Option<Pinned<'_>> {
        self.store.disk()?.catch_up().await;
        // What is replaced whole need not be read, and what is not here yet need not stay.
        let meets = |(key, entry): &(Bytes, Entry)| match journal::subject_of(key) {
            Some(subject) => Some(self.store.position(subject)),
            None => (self.store.epoch_of(key) >= Some(entry.stamp().time)).then(|| self.store.position(key)),
        };
        let positions: Vec<Position> = entries.iter().filter_map(meets).collect();
        let (mut pinned, read) = self.read_from_disk(&positions, NEEDED).await;
        // So that no older value takes their place.
        pinned.add(&positions[read..]);
        Some(pinned)
    }

    /// Has in memory what a peer asks for, as much as one reply takes, and cuts the rest off: the peer asks for it again.
    pub(crate) async fn ready_to_give<T>(
        &self,
        asked: &mut Vec<T>,
        position: impl Fn(&T) -> Position,
    ) -> Option<Pinned<'_>> {
        self.store.disk()?;
        let positions: Vec<Position> = asked.iter().map(position).collect();
        let share =
            usize::try_from(self.store.memory_use().max_bytes / GIVEN_SHARE).ok().filter(|bytes| *bytes > 0);
        let bytes_limit = share.map_or(GIVEN.0, |share| share.min(GIVEN.0));
        let (pinned, read) = self.read_from_disk(&positions, (bytes_limit, GIVEN.1)).await;
        asked.truncate(read.max(1));
        Some(pinned)
    }

    /// Brings back and pins as many of these as the limit allows. Gives how many.
    async fn read_from_disk(
        &self,
        positions: &[Position],
        (bytes_limit, time_limit): Limit,
    ) -> (Pinned<'_>, usize) {
        let (mut pinned, began, mut read, mut bytes) = (Pinned::new(&self.store), Instant::now(), 0, 0);
        while read < positions.len() && bytes < bytes_limit && began.elapsed() < time_limit {
            // Few at first: they may be large.
            let next = &positions[read..positions.len().min(read + (read + 1).min(READS_AT_ONCE))];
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

    /// Gives the memory that it takes.
    async fn bring_back(&self, at: Position) -> Option<usize> {
        // A peer may name any slot.
        let listed =
            (usize::from(at.slot) < SLOTS).then(|| self.store.on_disk_at(at, self.clock.due_ms()))??;
        let Some(Stored { key, entry, hidden }) = self.store.disk()?.read(at.hash, listed.version).await
        else {
            self.store.unlist_if_lost(listed);
            return None;
        };
        let bytes = key.len() + entry.heap_bytes();
        self.store.apply(&key, entry, self.clock.due_ms(), Brought::FromDisk(hidden), |_| false);
        self.follow_journal(&key);
        Some(bytes)
    }
}
