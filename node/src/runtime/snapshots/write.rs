//! Writes one node's portion of a snapshot while the node keeps serving clients.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use rumour_crdt::{ActorId, Entry, Hlc};
use tokio::time::{Instant, sleep};

use super::Outcome;
use crate::base::database::{JOURNAL, database_of};
use crate::base::worker;
use crate::cluster::slot_set::SlotSet;
use crate::replica::Replica;
use crate::runtime::Runtime;
use crate::snapshot::protocol::Reply;
use crate::snapshot::{Activity, NodeShare, Part, PartFile, SnapshotError, SnapshotId};
use crate::store::{Copies, Found, VersionItem};

/// A part is closed once its entries take this much memory.
const PART_BYTES: usize = 8 * 1024 * 1024;
const CHUNK_BYTES: usize = 64 * 1024;
/// Number of foreign copies processed before yielding, which takes about 100 microseconds.
const COPIES_PER_YIELD: usize = 256;
/// Number of keys that are read from disk concurrently and held in memory together.
const CONCURRENT_READS: usize = 16;
/// Time limit for fetching the data that the other nodes held when the round began.
const SYNC_LIMIT: Duration = Duration::from_secs(120);
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct PortionWriter {
    id: SnapshotId,
    /// The number of the latest invalidation known when the round began. All writers have swept out the
    /// entries that it hides.
    invalidated: u64,
    began: Hlc,
    files: Vec<PartFile>,
    part: Part,
    part_bytes: usize,
    part_slots: Option<(u16, u16)>,
    keys: u64,
}

/// A writer's position in its slots.
struct Walk {
    slots: Vec<u16>,
    /// Index of the first slot that has not been listed yet.
    next: usize,
    /// The remaining items of the previous slot.
    items: Vec<VersionItem>,
    copies: Copies,
}

impl Walk {
    fn is_done(&self) -> bool {
        self.next == self.slots.len() && self.items.is_empty()
    }
}

impl PortionWriter {
    /// Starts the portion with this node's foreign copies. They may not have reached their owners, and no
    /// sync session transfers them.
    pub(super) async fn begin(runtime: &Runtime, id: SnapshotId) -> Outcome<Self> {
        let store = &runtime.replica.store;
        let clock = &runtime.replica.clock;
        let invalidated = store.invalidations().last();
        let mut writer = Self {
            id,
            invalidated,
            began: clock.send_time(),
            files: Vec::new(),
            part: Part::default(),
            part_bytes: 0,
            part_slots: None,
            keys: 0,
        };
        runtime.replica.store_unstored();
        let mut next = Some(0);
        while let Some(from) = next {
            let keys;
            (keys, next) = store.foreign_copies(from, COPIES_PER_YIELD);
            for key in keys {
                if let Some(entry) = store.copy(&key, clock.due_ms(), Bytes::copy_from_slice) {
                    writer.add(key, entry);
                    writer.close_if_full(runtime).await?;
                }
            }
            worker::yield_between_steps().await;
        }
        if !writer.part.entries.is_empty() {
            writer.close_part(runtime).await?;
        }
        Ok(writer)
    }

    pub(super) async fn finish(
        mut self,
        runtime: Arc<Runtime>,
        slots: SlotSet,
        clocks: Vec<(u64, Hlc)>,
    ) -> Outcome<Reply> {
        let snapshots = runtime.snapshots()?;
        let store = &runtime.replica.store;
        if !slots.is_empty() {
            runtime.sync_until(&clocks).await?;
        }
        let mut walk = Walk {
            slots: slots.iter().collect(),
            next: 0,
            items: Vec::new(),
            copies: Copies::new(CHUNK_BYTES),
        };
        while !walk.is_done() {
            runtime.check_round(self.id)?;
            snapshots.show(Activity::Writing, walk.next, walk.slots.len());
            let first = walk.next.saturating_sub(1);
            // Run off the runtime's threads, where even short steps delay clients.
            let evicted = worker::occupy(|| self.copy_from_memory(&runtime.replica, &mut walk));
            self.copy_from_disk(&runtime, &evicted).await?;
            if !walk.slots[first..walk.next].iter().all(|slot| store.serves_slot(usize::from(*slot))) {
                return Err(SnapshotError::unavailable("slots moved while the snapshot was being written"));
            }
            self.close_if_full(&runtime).await?;
        }
        if !self.part.entries.is_empty() {
            self.close_part(&runtime).await?;
        }
        let libraries = runtime.services.libraries.entry().map_err(|error| {
            SnapshotError::Unavailable(format!("the function libraries cannot be saved: {error}"))
        })?;
        self.part.entries.extend(libraries);
        self.part.invalidations = store.invalidations().after(self.invalidated, usize::MAX).0;
        self.part.folded_tags = store.invalidations().folded_since(self.began);
        self.close_part(&runtime).await?;
        Ok(Reply::Written(NodeShare {
            writer: runtime.me.node.clone(),
            slots,
            keys: self.keys,
            flushed: store.flushed(),
            until: runtime.replica.clock.latest(),
            files: self.files,
        }))
    }

    /// Copies entries until the part is full. Returns the keys found to be on disk, and stops early once they
    /// fill a batch of reads.
    fn copy_from_memory(&mut self, replica: &Replica, walk: &mut Walk) -> Vec<VersionItem> {
        let store = &replica.store;
        let now_ms = replica.clock.due_ms();
        let mut on_disk = Vec::new();
        while !walk.is_done() && self.part_bytes < PART_BYTES && on_disk.len() < CONCURRENT_READS {
            let Some(item) = walk.items.pop() else {
                let slot = walk.slots[walk.next];
                walk.items = store.versions(slot, 0, now_ms);
                walk.next += 1;
                if !walk.items.is_empty() && store.invalidations().is_unswept() {
                    store.sweep_slot(usize::from(slot), now_ms);
                }
                continue;
            };
            match store.entries_at(item.at, usize::MAX, now_ms, &mut walk.copies) {
                Found::Entries(entries) => {
                    entries
                        .into_iter()
                        .for_each(|(key, entry)| self.add_owned(item.at.slot, key, entry, now_ms));
                }
                Found::OnDisk(item) => on_disk.push(item),
                Found::TooLarge(_) => {}
            }
        }
        on_disk
    }

    async fn copy_from_disk(&mut self, runtime: &Runtime, items: &[VersionItem]) -> Outcome<()> {
        let Some(disk) = runtime.replica.store.disk() else { return Ok(()) };
        let read = try_join_all(items.iter().map(|item| disk.copy(item.at.hash, item.version))).await;
        let read = read.map_err(|error| {
            SnapshotError::Unavailable(format!("the disk tier of {} failed: {error}", runtime.me.node))
        })?;
        for (item, found) in items.iter().zip(read) {
            found.into_iter().for_each(|(key, entry)| {
                self.add_owned(item.at.slot, key, entry, runtime.replica.clock.due_ms());
            });
        }
        Ok(())
    }

    fn add_owned(&mut self, slot: u16, key: Bytes, entry: Entry, now_ms: u64) {
        self.keys += u64::from(entry.kind(now_ms).is_some() && database_of(&key) != JOURNAL);
        let (first, last) = self.part_slots.unwrap_or((slot, slot));
        self.part_slots = Some((first.min(slot), last.max(slot)));
        self.add(key, entry);
    }

    fn add(&mut self, key: Bytes, entry: Entry) {
        self.part_bytes += key.len() + entry.heap_bytes() + size_of::<(Bytes, Entry)>();
        self.part.entries.push((key, entry));
    }

    async fn close_if_full(&mut self, runtime: &Runtime) -> Outcome<()> {
        if self.part_bytes >= PART_BYTES { self.close_part(runtime).await } else { Ok(()) }
    }

    async fn close_part(&mut self, runtime: &Runtime) -> Outcome<()> {
        let archive = &runtime.snapshots()?.archive;
        let number = self.files.len() as u32;
        self.files.push(
            archive.write_part(self.id, &runtime.me.node, number, self.part_slots.take(), &self.part).await?,
        );
        worker::occupy(|| self.part.entries.clear());
        self.part_bytes = 0;
        Ok(())
    }
}

impl Runtime {
    /// Syncs until this node has all data that these incarnations held at these times, so that keys they
    /// deleted earlier are not written.
    async fn sync_until(&self, clocks: &[(u64, Hlc)]) -> Outcome<()> {
        let began = Instant::now();
        loop {
            let asked = self.replica.progress().pulled_until();
            let lacks = |(peer, clock): &&(u64, Hlc)| {
                *peer != self.me.incarnation
                    && asked.get(&ActorId::new(*peer)).is_none_or(|asked| asked < clock)
            };
            let lacking: Vec<u64> = clocks.iter().filter(lacks).map(|(peer, _)| *peer).collect();
            if lacking.is_empty() {
                return Ok(());
            }
            let mut peers = self.parties();
            peers.retain(|party| lacking.contains(&party.incarnation));
            if peers.len() < lacking.len() || began.elapsed() > SYNC_LIMIT {
                return Err(SnapshotError::Unavailable(format!(
                    "{} cannot sync with all other members: run `rumour members` on that node",
                    self.me.node
                )));
            }
            peers.iter().for_each(|peer| self.services.sync.request_sync(&peer.node));
            sleep(RECHECK_INTERVAL).await;
        }
    }
}
