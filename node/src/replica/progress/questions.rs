//! The questions that other modules ask about progress.

use std::collections::BTreeMap;

use rumour_crdt::{ActorId, Dot, Entry, Hlc, Stamp};
use rumour_transport::NodeId;

use super::{Capacity, Confirmed, Progress};

/// Questions about the writes that this node has received, including those that it has removed since.
impl Progress {
    /// Returns whether this node has merged a write. If it neither holds nor has evicted that write, it was removed.
    #[inline]
    pub(crate) fn has_merged(&self, slot: usize, write: Stamp) -> bool {
        self.merged.contains(slot, write)
    }

    pub(crate) fn has_merged_all(&self, slot: usize, writes: impl IntoIterator<Item = Dot>) -> bool {
        self.merged.contains_all(slot, writes)
    }

    /// Returns whether this node has merged all of a writer's writes to a slot, up to the write `last`.
    pub(crate) fn has_merged_through(&self, slot: u16, last: Dot) -> bool {
        self.merged.contains_first(slot, last.actor, last.seq)
    }

    /// Returns whether an absent member may hold an unmerged write that precedes one of `writes`.
    pub(crate) fn may_absent_member_precede(&self, slot: usize, writes: impl Iterator<Item = Dot>) -> bool {
        self.merged.has_gap_before(slot, writes)
    }

    /// Returns whether this node has had a dead entry and removed it. `is_merged` says whether its writes count as merged.
    pub(crate) fn has_collected(&self, dead: &Entry, is_merged: bool) -> bool {
        self.watermarks.lock().is_collected(dead, is_merged)
    }

    /// Returns the time through which this node has all writes of a writer.
    pub(crate) fn received_until(&self, writer: ActorId) -> Hlc {
        self.owners.lock().confirmations.received_until(writer)
    }

    /// Returns, for each owner, the time by its clock up to which sync has pulled all of its data.
    pub(crate) fn pulled_until(&self) -> BTreeMap<ActorId, Hlc> {
        self.watermarks.lock().pulled_until()
    }
}

/// Questions about the writes that the other owners have.
impl Progress {
    /// Returns whether an owner has merged the write that `writer` made at `time`, or has copied it with its slot.
    pub(crate) fn has_received(&self, owner: ActorId, writer: ActorId, time: Hlc) -> bool {
        self.owners.lock().confirmations.has_received(owner, writer, time)
    }

    /// Returns the time through which an owner has acknowledged this node's own writes.
    pub(crate) fn acknowledged_until(&self, owner: ActorId) -> Hlc {
        self.owners.lock().confirmations.own_until(owner)
    }

    /// Returns whether an owner may lack writes that no log will deliver.
    pub(crate) fn needs_repair(&self, owner: ActorId) -> bool {
        self.owners.lock().confirmations.needs_repair(owner)
    }

    /// Returns whether confirmations say anything about a copy that an owner has read from a slot at this time.
    pub(crate) fn covers_copy(&self, owner: ActorId, slot: u16, read: Hlc) -> bool {
        self.owners.lock().confirmations.covers(owner, slot, read)
    }

    /// Like [`covers_copy`](Self::covers_copy), and the owner must still receive the slot's writes.
    pub(crate) fn covers_owned_copy(&self, owner: ActorId, slot: u16, read: Hlc) -> bool {
        let confirmations = &self.owners.lock().confirmations;
        confirmations.covers(owner, slot, read) && confirmations.owns(owner, slot)
    }

    /// Returns whether a writer's report would add anything. Evictions wait for the `awaited` writers.
    pub(crate) fn awaits_report(&self, writer: ActorId, awaited: &[ActorId]) -> bool {
        self.owners.lock().confirmations.awaits_report(writer, awaited)
    }

    /// Returns the local time of the latest report of any writer.
    pub(crate) fn last_report_at(&self) -> Hlc {
        self.owners.lock().confirmations.updated()
    }

    /// Returns how far each owner has this node's own writes.
    pub(crate) fn own_report(&self) -> Confirmed {
        self.owners.lock().confirmations.own_report()
    }

    /// Returns whether a writer has reported the end of its writes, which it does when it stops.
    pub(crate) fn has_last_report(&self, writer: ActorId) -> bool {
        self.owners.lock().confirmations.has_last_report(writer)
    }

    /// Returns the last reports of the writers that are disconnected.
    pub(crate) fn reports_of_absent(&self) -> Vec<(ActorId, Confirmed)> {
        self.owners.lock().confirmations.reports_of_absent()
    }
}

/// Questions about the time up to which all members have all writes.
impl Progress {
    /// Returns the time up to which every member has seen all data of every other.
    pub(crate) fn agreed_until(&self) -> Hlc {
        self.watermarks.lock().agreed()
    }

    /// Returns the time up to which this node may have removed tombstones.
    pub(crate) fn collected_until(&self) -> Hlc {
        self.watermarks.lock().collected()
    }

    /// Returns the time up to which this node has removed tombstones without some member, or zero.
    pub(crate) fn forced_until(&self) -> Hlc {
        self.watermarks.lock().forced()
    }

    /// Returns whether some writes may have no writer left to deliver them.
    pub(crate) fn may_have_orphans(&self) -> bool {
        self.watermarks.lock().may_have_orphans()
    }

    /// Returns how far this node has seen each incarnation's data, for a peer to adopt after a session.
    pub(crate) fn seen_times(&self) -> Vec<(ActorId, Hlc)> {
        self.watermarks.lock().held()
    }
}

/// Questions about the owners whose progress this node tracks.
impl Progress {
    /// Returns the unreachable owners with this name.
    pub(crate) fn lost_incarnations(&self, node: &NodeId) -> Vec<ActorId> {
        self.watermarks.lock().lost(node)
    }

    pub(crate) fn is_connected(&self, owner: ActorId) -> bool {
        self.owners.lock().confirmations.is_connected(owner)
    }

    /// Returns the local time at which this node first knew an owner, or zero.
    pub(crate) fn met_at(&self, owner: ActorId) -> Hlc {
        self.owners.lock().confirmations.met_at(owner)
    }

    /// Keeps the items of the slots whose writes are sent to this owner.
    pub(crate) fn retain_owned<T>(&self, owner: ActorId, items: &mut Vec<T>, slot: impl Fn(&T) -> u16) {
        let confirmations = &self.owners.lock().confirmations;
        items.retain(|item| confirmations.owns(owner, slot(item)));
    }

    pub(crate) fn capacity_of(&self, owner: ActorId) -> Capacity {
        self.owners.lock().confirmations.capacity(owner)
    }

    pub(crate) fn may_any_owner_evict(&self) -> bool {
        self.owners.lock().confirmations.is_any_limited()
    }

    /// Returns whether an owner is known to drop nothing in a purge.
    pub(crate) fn cannot_be_purged(&self, owner: ActorId) -> bool {
        self.owners.lock().confirmations.cannot_be_purged(owner)
    }
}
