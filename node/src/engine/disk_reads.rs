//! Bringing back from disk what was evicted, before it is read, given to a peer or merged with what arrives. The rest of the node knows of memory only.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use rumour_crdt::Entry;
use rumour_crdt::reconcile::Position;
use tokio::time::Instant;

use super::{Engine, EngineState};
use crate::cluster::slot::SLOTS;
use crate::source::journal;
use crate::store::{Brought, Pinned};

const READS_AT_ONCE: usize = 32;
/// A peer is given about so much at a time.
const GIVEN_BYTES: usize = 1024 * 1024;
const GIVEN_TIME: Duration = Duration::from_millis(500);
/// What a slow disk has not given by then is treated as evicted.
const TIME_LIMIT: Duration = Duration::from_secs(2);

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
            Box::pin(self.read_from_disk(&positions)).await;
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
        let mut pinned = Pinned::new(&self.store);
        pinned.add(&positions);
        self.read_from_disk(&positions).await;
        Some(pinned)
    }

    /// Has in memory what a peer asks for, as much as one reply takes, and cuts the rest off: the peer asks for it again.
    pub(crate) async fn ready_to_give<T>(
        &self,
        asked: &mut Vec<T>,
        position: impl Fn(&T) -> Position,
    ) -> Option<Pinned<'_>> {
        self.store.disk()?;
        let (mut pinned, began, mut ready, mut bytes) = (Pinned::new(&self.store), Instant::now(), 0, 0);
        while ready < asked.len() && bytes < GIVEN_BYTES && began.elapsed() < GIVEN_TIME {
            // Few at first: they may be large.
            let next = ready..asked.len().min(ready + (ready + 1).min(READS_AT_ONCE));
            ready = next.end;
            let positions: Vec<Position> =
                asked[next].iter().map(&position).filter(|at| usize::from(at.slot) < SLOTS).collect();
            pinned.add(&positions);
            self.read_from_disk(&positions).await;
            bytes += positions.iter().map(|at| self.store.bytes_at(*at)).sum::<usize>();
        }
        asked.truncate(ready.max(1));
        Some(pinned)
    }

    async fn read_from_disk(&self, positions: &[Position]) {
        let began = Instant::now();
        for positions in positions.chunks(READS_AT_ONCE).take_while(|_| began.elapsed() < TIME_LIMIT) {
            join_all(positions.iter().map(|at| self.bring_back(*at))).await;
        }
    }

    async fn bring_back(&self, at: Position) -> Option<()> {
        let evicted = self.store.evicted_at(at, self.clock.due_ms())?;
        let (key, entry) = self.store.disk()?.read(at.hash, evicted.item.version).await?;
        self.store.apply(&key, entry, self.clock.due_ms(), Brought::FromDisk, |_| false);
        self.follow_journal(&key);
        Some(())
    }
}
