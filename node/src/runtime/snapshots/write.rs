//! Writing one node's portion of a snapshot, while clients go on.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use rumour_crdt::{ActorId, Entry, Hlc};
use tokio::time::{Instant, sleep};

use super::Outcome;
use crate::cluster::slot_set::SlotSet;
use crate::database::{JOURNAL, database_of};
use crate::runtime::Runtime;
use crate::snapshot::protocol::Reply;
use crate::snapshot::{Activity, Part, PartFile, Portion, SnapshotError, SnapshotId};
use crate::store::{Copies, Found};
use crate::worker;

/// A part is closed once its entries take this much memory.
const PART_BYTES: usize = 8 * 1024 * 1024;
const CHUNK_BYTES: usize = 64 * 1024;
/// Entries copied before other tasks get their turn: some 100 microseconds.
const COPIED_AT_ONCE: usize = 256;
/// Keys that are read from disk side by side, and are in memory together.
const READS_AT_ONCE: usize = 16;
/// How long it may take to get what the others held when the round began.
const SYNC_LIMIT: Duration = Duration::from_secs(120);
const LOOK_AGAIN: Duration = Duration::from_millis(50);

pub(super) struct PortionWriter {
    id: SnapshotId,
    /// The latest invalidation that was known when the round began: all writers have swept out what it hides.
    invalidated: u64,
    began: Hlc,
    files: Vec<PartFile>,
    part: Part,
    part_bytes: usize,
    part_slots: Option<(u16, u16)>,
    keys: u64,
}

impl PortionWriter {
    /// Writes what is here of others' keys: it may not have reached them, and no sync session brings it.
    pub(super) async fn begin(runtime: &Runtime, id: SnapshotId) -> Outcome<Self> {
        let (store, clock) = (&runtime.engine.store, &runtime.engine.clock);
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
        let mut next = Some(0);
        while let Some(from) = next {
            let keys;
            (keys, next) = store.foreign_copies(from, COPIED_AT_ONCE);
            for key in keys {
                if let Some(entry) = store.copy(&key, clock.due_ms(), Bytes::copy_from_slice) {
                    writer.add(runtime, key, entry).await?;
                }
            }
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
        let (snapshots, store) = (runtime.snapshots()?, &runtime.engine.store);
        if !slots.is_empty() {
            runtime.get_all_until(&clocks).await?;
        }
        let (mut copies, total) = (Copies::new(CHUNK_BYTES), slots.len());
        for (done, slot) in slots.iter().enumerate() {
            runtime.check_round(self.id)?;
            snapshots.show(Activity::Writing, done, total);
            self.copy_slot(&runtime, slot, &mut copies).await?;
            if !store.serves_slot(usize::from(slot)) {
                return Err(SnapshotError::unavailable("slots have moved while it was written"));
            }
        }
        if !self.part.entries.is_empty() {
            self.close_part(&runtime).await?;
        }
        self.part.invalidations = store.invalidations().after(self.invalidated, usize::MAX).0;
        self.part.folded_tags = store.invalidations().folded_since(self.began);
        self.close_part(&runtime).await?;
        Ok(Reply::Written(Portion {
            writer: runtime.me.node.clone(),
            slots,
            keys: self.keys,
            flushed: store.flushed(),
            until: runtime.engine.clock.latest(),
            files: self.files,
        }))
    }

    async fn copy_slot(&mut self, runtime: &Runtime, slot: u16, copies: &mut Copies) -> Outcome<()> {
        let (store, now_ms) = (&runtime.engine.store, runtime.engine.clock.due_ms());
        let items = store.versions(slot, 0, now_ms);
        if !items.is_empty() && store.invalidations().is_unswept() {
            store.sweep(usize::from(slot), now_ms);
        }
        let mut reads = Vec::new();
        for item in items {
            match (store.entries_at(item.at, usize::MAX, now_ms, copies), store.disk()) {
                (Found::Entries(entries), _) => self.add_of_slot(runtime, (slot, now_ms), entries).await?,
                (Found::Evicted(evicted), Some(disk)) => {
                    reads.push(disk.copy(item.at.hash, evicted.item.version));
                }
                _ => {}
            }
        }
        let too_slow =
            |_| SnapshotError::Unavailable(format!("the disk of {} does not answer", runtime.me.node));
        while !reads.is_empty() {
            let read = try_join_all(reads.split_off(reads.len().saturating_sub(READS_AT_ONCE))).await;
            self.add_of_slot(
                runtime,
                (slot, now_ms),
                read.map_err(too_slow)?.into_iter().flatten().collect(),
            )
            .await?;
        }
        Ok(())
    }

    async fn add_of_slot(
        &mut self,
        runtime: &Runtime,
        (slot, now_ms): (u16, u64),
        entries: Vec<(Bytes, Entry)>,
    ) -> Outcome<()> {
        for (key, entry) in entries {
            self.keys += u64::from(entry.kind(now_ms).is_some() && database_of(&key) != JOURNAL);
            self.part_slots.get_or_insert((slot, slot)).1 = slot;
            self.add(runtime, key, entry).await?;
        }
        Ok(())
    }

    async fn add(&mut self, runtime: &Runtime, key: Bytes, entry: Entry) -> Outcome<()> {
        self.part_bytes += key.len() + entry.heap_bytes() + size_of::<(Bytes, Entry)>();
        self.part.entries.push((key, entry));
        if self.part_bytes >= PART_BYTES {
            self.close_part(runtime).await?;
        } else if self.part.entries.len().is_multiple_of(COPIED_AT_ONCE) {
            worker::give_way().await;
        }
        Ok(())
    }

    async fn close_part(&mut self, runtime: &Runtime) -> Outcome<()> {
        let (archive, name) = (&runtime.snapshots()?.archive, (&runtime.me.node, self.files.len() as u32));
        self.files.push(archive.write_part(self.id, name, self.part_slots.take(), &self.part).await?);
        worker::occupy(|| self.part.entries.clear());
        self.part_bytes = 0;
        Ok(())
    }
}

impl Runtime {
    /// Syncs until these incarnations have given all that they held at these times: what they deleted before must not be written.
    async fn get_all_until(&self, clocks: &[(u64, Hlc)]) -> Outcome<()> {
        let began = Instant::now();
        loop {
            let asked = self.engine.watermarks.lock().asked_until();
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
                    "{} cannot sync with all others: see `rumour members` there",
                    self.me.node
                )));
            }
            peers.iter().for_each(|peer| self.kick_sync(&peer.node));
            sleep(LOOK_AGAIN).await;
        }
    }
}
