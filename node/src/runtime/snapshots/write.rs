//! Writes one node's portion of a snapshot while the node keeps serving clients. The portion shows its slots
//! at a [`Cut`] between two units.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use rumour_crdt::{ActorId, Entry, Hlc};
use rumour_transport::{NodeId, Peer};
use tokio::time::{Instant, sleep, timeout};

use super::{Outcome, Snapshots};
use crate::base::database::{JOURNAL, database_of};
use crate::base::timeouts::STALL_TIMEOUT;
use crate::base::worker;
use crate::cluster::slot::slot_of;
use crate::cluster::slot_set::SlotSet;
use crate::protocols::reads::is_transferring;
use crate::replica::Replica;
use crate::replica::progress::ANY_WRITER;
use crate::replica::snapshot::protocol::Reply;
use crate::replica::snapshot::{Activity, NodeShare, Part, PartFile, SnapshotError, SnapshotId};
use crate::replica::store::invalidations::{Invalidation, Scope};
use crate::replica::store::{Cut, Found, LogWait, RelayedWrites, VersionItem};

/// A part is closed once its entries take this much memory.
const PART_BYTES: usize = 8 * 1024 * 1024;
/// Number of foreign copies processed before yielding, which takes about 100 microseconds.
const COPIES_PER_YIELD: usize = 256;
/// Number of keys that are read from disk concurrently and held in memory together.
const CONCURRENT_READS: usize = 16;
/// Time limit for fetching the data that the other nodes held when the round began, unless that is still arriving.
const SYNC_LIMIT: Duration = Duration::from_secs(120);
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How often a waiting cut asks for a sync, which brings the writes that a log has dropped.
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);
const CUT_RETRY_INTERVAL: Duration = Duration::from_millis(1);

pub(super) struct PortionWriter {
    id: SnapshotId,
    /// The number of the latest invalidation known when the round began. All writers have swept out the
    /// entries that it hides.
    invalidated: u64,
    /// The later invalidations that were known at the cut.
    invalidations: Vec<Invalidation>,
    began: Hlc,
    relayed: Arc<RelayedWrites>,
    files: Vec<PartFile>,
    part: Part,
    part_bytes: usize,
    part_slots: Option<(u16, u16)>,
    keys: u64,
}

impl PortionWriter {
    /// Starts the portion with this node's foreign copies. They may not have reached their owners, and no
    /// sync session transfers them.
    pub(super) async fn begin(snapshots: &Snapshots, id: SnapshotId) -> Outcome<Self> {
        let store = &snapshots.replica.store;
        let clock = &snapshots.replica.clock;
        let invalidated = store.invalidations().last();
        let mut writer = Self {
            id,
            invalidated,
            invalidations: Vec::new(),
            began: clock.send_time(),
            relayed: store.watch_relayed_writes(),
            files: Vec::new(),
            part: Part::default(),
            part_bytes: 0,
            part_slots: None,
            keys: 0,
        };
        snapshots.replica.store_unstored();
        let mut next = Some(0);
        while let Some(from) = next {
            let keys;
            (keys, next) = store.foreign_copies(from, COPIES_PER_YIELD);
            for key in keys {
                if let Some(entry) = store.copy(&key, clock.due_ms(), Bytes::copy_from_slice) {
                    writer.add(key, entry);
                    writer.close_if_full(snapshots).await?;
                }
            }
            worker::yield_between_steps().await;
        }
        if !writer.part.entries.is_empty() {
            writer.close_part(snapshots).await?;
        }
        if !writer.files.is_empty() {
            snapshots.deliver_units(id).await?;
        }
        Ok(writer)
    }

    pub(super) async fn finish(
        mut self,
        snapshots: Arc<Snapshots>,
        slots: SlotSet,
        clocks: Vec<(u64, Hlc)>,
    ) -> Outcome<Reply> {
        let store = &snapshots.replica.store;
        if !slots.is_empty() {
            snapshots.sync_until(&clocks).await?;
        }
        // The cut may belong to a later reign, which has all answered writes of this one.
        if let Some(reign) = snapshots.services.routing.reign() {
            snapshots.archive()?.write_reign(self.id, &snapshots.peers.me.node, &reign).await?;
        }
        let mut cut = self.make_cut(&snapshots, &slots).await?;
        snapshots.check_database_flushes(&clocks).await?;
        let in_order = Vec::from_iter(slots.iter());
        let mut is_done = false;
        while !is_done {
            snapshots.check_round(self.id)?;
            let first = cut.finished_slots();
            snapshots.show(Activity::Writing, first, in_order.len());
            // Run off the runtime's threads, where even short steps delay clients.
            let evicted;
            (evicted, is_done) = worker::occupy(|| self.copy_from_memory(&snapshots.replica, &mut cut));
            if cut.has_overflowed() {
                let reason = "keys change faster than they are saved: use faster storage or more memory";
                return Err(SnapshotError::unavailable(reason));
            }
            self.copy_from_disk(&snapshots, &evicted).await?;
            let mut visited = in_order.iter().take(cut.finished_slots() + 1).skip(first);
            if !visited.all(|slot| store.slots.serves_slot(usize::from(*slot))) {
                return Err(SnapshotError::unavailable("slots moved while the snapshot was being written"));
            }
            self.close_if_full(&snapshots).await?;
        }
        if !self.part.entries.is_empty() {
            self.close_part(&snapshots).await?;
        }
        let libraries = snapshots.services.libraries.entry().map_err(|error| {
            SnapshotError::Unavailable(format!("the function libraries cannot be saved: {error}"))
        })?;
        self.part.entries.extend(libraries);
        self.part.invalidations = store.invalidations().after(self.invalidated, usize::MAX).0;
        // A later `FLUSHDB` would lack the rest of its transaction. A later tag may stem from a parent in another portion.
        self.part.invalidations.retain(|one| matches!(one.scope, Scope::Tag(_)));
        self.part.invalidations.append(&mut self.invalidations);
        self.part.folded_tags = store.invalidations().folded_since(self.began);
        self.close_part(&snapshots).await?;
        Ok(Reply::Written(NodeShare {
            writer: snapshots.peers.me.node.clone(),
            slots,
            keys: self.keys,
            flushed: cut.flushed,
            until: snapshots.replica.clock.latest(),
            files: self.files,
        }))
    }

    /// Makes the cut at a moment when the store shows no part of a unit.
    async fn make_cut<'a>(&mut self, snapshots: &'a Snapshots, slots: &SlotSet) -> Outcome<Cut<'a>> {
        let replica = &snapshots.replica;
        let store = &replica.store;
        if slots.is_empty() {
            return Ok(self.cut_now(replica, slots));
        }
        // A later sweep would keep the hidden values as originals.
        if store.invalidations().is_unswept() {
            let now_ms = replica.clock.due_ms();
            worker::occupy(|| slots.iter().for_each(|slot| store.sweep_slot(usize::from(slot), now_ms)));
        }

        let mut wait = LogWait::default();
        let mut repair_at = Instant::now() + REPAIR_INTERVAL;
        loop {
            snapshots.check_round(self.id)?;
            let now = Instant::now();
            if let Some(peer) = self.awaited_log(snapshots, &mut wait) {
                if wait.has_stalled(now) {
                    let reason = format!("replication from {peer} does not catch up: check its links");
                    return Err(SnapshotError::Unavailable(reason));
                }
                if now >= repair_at {
                    snapshots.services.sync.request_urgent_sync(&peer);
                    repair_at = now + REPAIR_INTERVAL;
                }
            } else {
                // Reads and sync merge entries during the pause too, so only a check after the cut is certain.
                let attempt = || (self.cut_now(replica, slots), self.awaited_log(snapshots, &mut wait));
                if let Some((cut, None)) = snapshots.services.execution_lock.between_units(attempt) {
                    tracing::debug!(pause_us = now.elapsed().as_micros() as u64, "made the snapshot's cut");
                    if !snapshots.may_split_unit(&mut wait).await? {
                        return Ok(cut);
                    }
                    if wait.has_stalled(now) {
                        return Err(SnapshotError::unavailable(
                            "replication does not catch up: check the links",
                        ));
                    }
                }
            }
            sleep(CUT_RETRY_INTERVAL).await;
        }
    }

    fn cut_now<'a>(&mut self, replica: &'a Replica, slots: &SlotSet) -> Cut<'a> {
        let store = &replica.store;
        self.invalidations = store.invalidations().after(self.invalidated, usize::MAX).0;
        // Expiries must not fail the final snapshot. Without clients, the originals only replace stored values.
        if replica.phase.is_serving() { store.cut(slots) } else { store.cut_within(slots, usize::MAX) }
    }

    /// Returns a connected peer whose log may hold the rest of a unit that a read, a repair or a flush has shown here.
    fn awaited_log(&self, snapshots: &Snapshots, wait: &mut LogWait) -> Option<NodeId> {
        let replica = &snapshots.replica;
        let mut times = self.relayed.lock().clone();
        let flushed = replica.store.flushed();
        let latest = times.entry(flushed.actor).or_default();
        *latest = flushed.time.max(*latest);

        let unknown = times.get(&ANY_WRITER).copied().unwrap_or_default();
        let pulled = replica.progress().pulled_until();
        let mut awaited = None;
        for peer in snapshots.peers.met_owners() {
            let writer = ActorId::new(peer.info().incarnation);
            let relayed = times.get(&writer).copied().unwrap_or_default();
            let lacks = |time| {
                let logs = replica.units.await_logs(replica.store.actor(), [(writer, time)].into(), false);
                logs.now_or_never().is_none()
            };
            let sends_units = lacks(Hlc::MAX);
            let received = replica.progress().received_until(writer);
            let synced = received.max(pulled.get(&writer).copied().unwrap_or_default());
            let delivered = [relayed, unknown].into_iter().filter(|time| !lacks(*time) && lacks(Hlc::MAX));
            let merged = delivered.fold(synced.max(replica.remover().log_merged_through(writer)), Hlc::max);
            let is_awaited = wait.awaits(writer, relayed, merged, sends_units);
            if wait.awaits_unknown(writer, unknown, merged) || is_awaited {
                awaited = Some(peer.node().clone());
            }
        }
        awaited
    }

    /// Copies entries until the part is full, or the keys found to be on disk fill a batch of reads. Returns those
    /// keys, and whether the cut has been read to its end.
    fn copy_from_memory(&mut self, replica: &Replica, cut: &mut Cut<'_>) -> (Vec<VersionItem>, bool) {
        let now_ms = replica.clock.due_ms();
        let mut on_disk = Vec::new();
        while self.part_bytes < PART_BYTES && on_disk.len() < CONCURRENT_READS {
            match cut.read(now_ms) {
                Some(Found::Entries(entries)) => {
                    for (key, entry) in entries {
                        self.add_owned(slot_of(&key), key, entry, now_ms);
                    }
                }
                Some(Found::OnDisk(item)) => on_disk.push(item),
                Some(Found::TooLarge(_)) => {}
                None => return (on_disk, true),
            }
        }
        (on_disk, false)
    }

    async fn copy_from_disk(&mut self, snapshots: &Snapshots, items: &[VersionItem]) -> Outcome<()> {
        let Some(disk) = snapshots.replica.store.disk() else { return Ok(()) };
        let read = try_join_all(items.iter().map(|item| disk.copy(item.at.hash, item.version))).await;
        let read = read.map_err(|error| {
            SnapshotError::Unavailable(format!(
                "the disk tier of {} failed: {error}",
                snapshots.peers.me.node
            ))
        })?;
        for (item, found) in items.iter().zip(read) {
            found.into_iter().for_each(|(key, entry)| {
                self.add_owned(item.at.slot, key, entry, snapshots.replica.clock.due_ms());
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

    fn add(&mut self, key: Bytes, mut entry: Entry) {
        // The stored format has no place for the mark.
        entry.unmark_conditional();
        self.part_bytes += key.len() + entry.heap_bytes() + size_of::<(Bytes, Entry)>();
        self.part.entries.push((key, entry));
    }

    async fn close_if_full(&mut self, snapshots: &Snapshots) -> Outcome<()> {
        if self.part_bytes >= PART_BYTES { self.close_part(snapshots).await } else { Ok(()) }
    }

    async fn close_part(&mut self, snapshots: &Snapshots) -> Outcome<()> {
        let archive = snapshots.archive()?;
        let number = self.files.len() as u32;
        self.files.push(
            archive
                .write_part(self.id, &snapshots.peers.me.node, number, self.part_slots.take(), &self.part)
                .await?,
        );
        worker::occupy(|| self.part.entries.clear());
        self.part_bytes = 0;
        Ok(())
    }
}

impl Snapshots {
    /// Waits until the peers have this node's units, so that their cuts complete those that foreign copies show in part.
    async fn deliver_units(&self, id: SnapshotId) -> Outcome<()> {
        let member = |node: &NodeId| self.replica.cluster.lock().configuration()?.incarnation_of(node);
        let is_member = |peer: &Peer| member(peer.node()) == Some(peer.info().incarnation);
        for peer in self.peers.met_owners() {
            let Some(tracker) = self.replica.track_units(peer.node()).await else { continue };
            // The log drops the tracker if it leaves its writes to sync.
            let is_pending = || is_member(&peer) && peer.is_open() && Arc::weak_count(&tracker) > 0;
            while is_pending() && timeout(RECHECK_INTERVAL, tracker.news()).await.is_err() {
                self.check_round(id)?;
            }
        }
        Ok(())
    }

    /// Syncs until this node has all data that these incarnations held at these times, so that keys they
    /// deleted earlier are not written.
    async fn sync_until(&self, clocks: &[(u64, Hlc)]) -> Outcome<()> {
        let began = Instant::now();
        loop {
            let asked = self.replica.progress().pulled_until();
            let lacks = |(peer, clock): &&(u64, Hlc)| {
                *peer != self.peers.me.incarnation
                    && asked.get(&ActorId::new(*peer)).unwrap_or(&Hlc::ZERO) < clock
            };
            let lacking: Vec<u64> = clocks.iter().filter(lacks).map(|(peer, _)| *peer).collect();
            if lacking.is_empty() {
                return Ok(());
            }
            let mut peers = self.parties();
            peers.retain(|party| lacking.contains(&party.incarnation));
            let is_arriving = || {
                peers.iter().flat_map(|party| &party.peer).any(|peer| is_transferring(peer, STALL_TIMEOUT))
            };
            if peers.len() < lacking.len() || began.elapsed() > SYNC_LIMIT && !is_arriving() {
                return Err(SnapshotError::Unavailable(format!(
                    "{} cannot sync with all other members: run `rumour members` on that node",
                    self.peers.me.node
                )));
            }
            peers.iter().for_each(|peer| self.services.sync.request_urgent_sync(&peer.node));
            sleep(RECHECK_INTERVAL).await;
        }
    }
}
