//! Feeds the node's [progress](crate::replica::progress) from its configuration, its outboxes and the writers' reports, and
//! decides in [rounds](round) when tombstones, expired entries and invalidations may go.
//!
//! A node asks every writer how far the other owners have acknowledged its writes, and removes a dead record once
//! all *awaited* members have it. A member that is unreachable is awaited for `accept_loss_after`, or until the
//! records need their room. It is then *left behind*: a record goes without it only if the writes that it removed
//! count as merged, so that the member's copies of them are recognised as dead when it returns.
//!
//! A foreign copy receives no deletes, so its writer drops it before the key's tombstone goes. If too few owners have
//! the copy for that, the writer reports its slot as *copied*, and the owners keep the dead records of that slot.

mod floor;
mod former_slots;
mod owners;
mod reports;
mod round;
mod share_sweep;
mod streams;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use rumour_crdt::{ActorId, Dot, Hlc};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Replica;
use crate::base::lock_order::{Mutex, rank};
use crate::cluster::placement::Lineage;
use crate::cluster::slot_set::SlotSet;
use crate::replica::outbox::PeerQueue;
use crate::replica::progress::evidence::{DirectAccess, Marks, WriterCoverage};
use crate::replica::progress::{CollectedKey, Layer, Progress};
use crate::replica::store::{Dead, Evictable, Pressure};
use floor::{Absences, DrainedFloor, Floor};
use former_slots::FormerSlots;
pub(crate) use owners::{Filling, NEW_OWNER_GRACE};
use reports::WriterReport;
pub(crate) use round::ProgressRound;
pub(crate) use share_sweep::ShareSweep;
pub(crate) use streams::LoggedTime;

/// A node's state for removing dead records.
#[derive(Default)]
pub(crate) struct Removals {
    state: Mutex<State, rank::Removals>,
    /// For each node, including this one, the members that it does not await.
    apart: Mutex<BTreeMap<ActorId, Vec<ActorId>>>,
    /// Entries that were read before this time, in Unix milliseconds, may have been deleted and their tombstones
    /// removed.
    stale_before_ms: AtomicU64,
    /// Whether a peer's records have just needed their room.
    is_peer_pressed: AtomicBool,
    /// The latest result of [`Remover::are_all_absent_left_behind`], or `false` if a link has ended since. It changes
    /// only under `state`, so that it stays the same while a report is made.
    are_absent_left_behind: AtomicBool,
    /// Notified when a round is needed before it is due.
    pub(crate) wanted: Notify,
    /// Notified after each round.
    pub(crate) ended: Notify,
    /// Notified when a frame or a report may have advanced [`Remover::merged_through`].
    merged_more: Notify,
}

#[derive(Default)]
struct State {
    marks: Marks,
    coverage: WriterCoverage,
    /// The other incarnations that may hold data, or `None` before the first round.
    members: Option<Vec<ActorId>>,
    /// Whether a sweep of spent shares waits for the members.
    is_sweeping: bool,
    absences: Absences,
    /// The members that are left behind, and those that have ended but still own slots.
    unawaited: Vec<ActorId>,
    floor: Floor,
    drained_floor: DrainedFloor,
    former: Option<FormerSlots>,
    reports: BTreeMap<ActorId, WriterReport>,
    /// The copied slots in this node's latest report, and those in the reports of the awaited members.
    own_copied: Option<SlotSet>,
    copied: Option<SlotSet>,
    /// The state of the links when a report last disregarded absent owners.
    links: Vec<(u64, bool)>,
    /// For each writer, the latest time in its frames through which this node has merged its log.
    logged: BTreeMap<ActorId, LoggedTime>,
    /// For each owner, the latest overflow of a writer's queue for which this node has requested a repair.
    overflows: BTreeMap<ActorId, Hlc>,
    /// Every member has the dead records from before this time, and sends no older copies.
    complete: Hlc,
    /// Like `complete`, but for the members that are still awaited.
    removable: Hlc,
    /// The awaited members that are furthest behind.
    slowest: Vec<ActorId>,
    /// Since when this node has asked for reports in every round.
    waiting_since: Option<Hlc>,
    /// When a peer last said that it has records to remove.
    peer_waited: Option<Instant>,
    /// Whether this node's records need their room, and when a peer last said so of its own.
    is_pressed: bool,
    peer_pressed: Option<Instant>,
    /// Since when dead records have kept the store above its limit.
    overfull: Option<Instant>,
    /// When the records that were kept for absent members were last examined again.
    reviewed: Option<Instant>,
}

impl Replica {
    pub(crate) fn progress(&self) -> &Progress {
        self.store.progress()
    }

    pub(crate) fn evictable(&self) -> Evictable {
        self.store.evictable(self.namespaces.now().limits_fingerprint())
    }

    /// Returns the notice for a peer that sent a live entry whose data was all removed here.
    pub(crate) fn gone(key: Bytes, dead: &Dead) -> Option<CollectedKey> {
        dead.was_live.then_some(CollectedKey {
            key,
            version: dead.version,
            newest: dead.newest,
            forced: true,
        })
    }

    /// Removes the entries that a peer reports as dead, unless they have changed since.
    pub(crate) fn remove_reported_dead(&self, gone: &[CollectedKey]) {
        for CollectedKey { key, version, .. } in gone {
            if self.store.remove_reported_dead(key, *version, self.clock.due_ms()) {
                self.counters.removed_gone.add(1);
            }
        }
    }

    /// Returns whether a message is so old that its entries may since have been deleted and their tombstones
    /// removed.
    pub(crate) fn is_stale(&self, clock: Hlc) -> bool {
        let age_ms = self.clock.now_ms().saturating_sub(clock.millis());
        let stale = u128::from(age_ms) > self.clock.timeouts.message_age_limit.as_millis()
            || clock.millis() < self.removals.stale_before_ms.load(Relaxed);
        if stale {
            self.counters.refused_stale.add(1);
        }
        stale
    }

    pub(crate) fn remover(&self) -> Remover<'_> {
        Remover { replica: self, removals: &self.removals }
    }
}

/// Decides when the dead records of a replica may go.
pub(crate) struct Remover<'a> {
    replica: &'a Replica,
    removals: &'a Removals,
}

impl Remover<'_> {
    /// Follows a change of the cluster or of the slots that the store holds.
    pub(super) fn follow_slots(&self, lineage: Option<Lineage>, holds: &SlotSet) {
        let state = &mut *self.removals.state.lock();
        let before = state.coverage.changes;
        let is_same_cluster = state.coverage.follow(lineage, holds, self.replica.clock.send_time());
        if state.coverage.changes != before {
            // The members of another cluster were not part of the earlier agreements.
            let kept = if is_same_cluster { state.covered_slots() } else { SlotSet::none() };
            self.replica.progress().merged().retain(&kept);
            state.coverage.note_minted(ActorId::new(self.replica.incarnation), self.replica.clock.minted());
            self.removals.wanted.notify_one();
        }
    }

    /// Records the latest writes among entries that have arrived, so that a later agreement covers their writers.
    pub(crate) fn sight(&self, dots: impl IntoIterator<Item = Dot>) {
        let clock = self.replica.clock.latest();
        let coverage = &mut self.removals.state.lock().coverage;
        dots.into_iter().for_each(|dot| coverage.sight(dot, clock));
    }

    /// Returns a number that changes whenever this node gains or loses slots.
    pub(crate) fn slot_changes(&self) -> u64 {
        self.removals.state.lock().coverage.changes
    }

    /// Returns the cluster in which this node's merged writes were recorded.
    pub(crate) fn merged_lineage(&self) -> Option<Lineage> {
        self.removals.state.lock().coverage.lineage
    }

    /// Returns the merged writes that a peer in this cluster and with these settings may adopt.
    pub(crate) fn merged_for(&self, lineage: Option<Lineage>, theirs: Evictable) -> Vec<Layer> {
        let state = self.removals.state.lock();
        let is_whole = self.replica.store.is_far_from_limit() || theirs.includes(self.replica.evictable());
        let is_valid = state.coverage.lineage == lineage && is_whole;
        if is_valid { self.replica.progress().merged().layers() } else { Vec::new() }
    }

    /// Adopts the writes that a peer had merged at its time `clock`, after a sync session in these slots. `changes`
    /// is [`slot_changes`](Self::slot_changes) before the session.
    pub(crate) fn inherit_merged(
        &self,
        peer: ActorId,
        clock: Hlc,
        mut layers: Vec<Layer>,
        slots: &SlotSet,
        changes: u64,
    ) {
        layers.iter_mut().for_each(|layer| layer.slots = &layer.slots & slots);
        let state = &mut *self.removals.state.lock();
        let pulled = self.replica.progress().pulled_until().get(&peer).copied().unwrap_or_default();
        if state.coverage.changes == changes {
            let now = self.replica.clock.send_time().max(clock);
            state
                .coverage
                .pulled(peer, clock, layers, pulled)
                .into_iter()
                .for_each(|layer| self.replica.progress().merged().add(layer, now));
            state.reviewed = None;
        }
    }

    /// Keeps the older writes of an entry from counting as merged, after sync has refused it for its latest `time`.
    pub(crate) fn note_refused_entry(&self, peer: ActorId, slot: u16, time: Hlc) {
        self.removals.state.lock().coverage.note_refused(peer, slot, time);
    }

    /// Returns whether this node has removed records without a member, which has not synced with it since.
    pub(crate) fn has_left_behind(&self, member: ActorId) -> bool {
        let me = ActorId::new(self.replica.incarnation);
        self.removals.apart.lock().get(&me).is_some_and(|left| left.contains(&member))
    }

    /// Keeps only the nodes whose copies a quorum read may combine with each other and with this node's.
    pub(crate) fn retain_compatible<T>(&self, nodes: &mut Vec<T>, actor: impl Fn(&T) -> ActorId) {
        let apart = self.removals.apart.lock();
        if !apart.is_empty() {
            let has_left = |one, other| apart.get(&one).is_some_and(|left| left.contains(&other));
            let actors = Vec::from_iter(nodes.iter().map(&actor));
            let are_apart = |one, other| has_left(one, other) || has_left(other, one);
            let kept = floor::compatible(ActorId::new(self.replica.incarnation), &actors, are_apart);
            nodes.retain(|node| kept.contains(&actor(node)));
        }
    }

    /// Returns whether any node may remove records without the members that this node cannot reach.
    pub(super) fn is_removing_without_absent(&self) -> bool {
        self.removals.is_peer_pressed.load(Relaxed) || self.removals.are_absent_left_behind.load(Relaxed)
    }

    /// Returns whether members are left behind, among them all that are disconnected. An owner that is still awaited
    /// may connect soon and answer this node's reads, so it must receive this node's writes.
    fn are_all_absent_left_behind(&self) -> bool {
        let absent = self.replica.fanout.absent_members();
        let apart = self.removals.apart.lock();
        !apart.is_empty() && absent.iter().all(|member| apart.values().any(|left| left.contains(member)))
    }

    /// Keeps the foreign copies for the new members that have yet to connect.
    pub(super) fn expect_new_members(&self) {
        let _state = self.removals.state.lock();
        self.removals.are_absent_left_behind.fetch_and(self.are_all_absent_left_behind(), Relaxed);
    }

    /// Ends a link of `queue`. Its peer may reconnect at once, so foreign copies wait for it until it is left behind.
    pub(crate) fn unlink_queue(&self, queue: &PeerQueue, link: u64) {
        let _state = self.removals.state.lock();
        self.removals.are_absent_left_behind.store(false, Relaxed);
        queue.outbox.lock().disconnected(link);
    }

    /// Records the members without which a node removes records. The caller holds the lock of the state.
    fn note_apart(&self, node: ActorId, left_behind: Vec<ActorId>) {
        let me = ActorId::new(self.replica.incarnation);
        let leaves_me = left_behind.contains(&me);
        let mut apart = self.removals.apart.lock();
        let before =
            if left_behind.is_empty() { apart.remove(&node) } else { apart.insert(node, left_behind) };
        let has_changed = apart.get(&node) != before.as_ref();
        drop(apart);

        let may_drop = self.are_all_absent_left_behind();
        let could_drop = self.removals.are_absent_left_behind.swap(may_drop, Relaxed);
        if has_changed || may_drop && !could_drop {
            self.replica.foreign_copies().drop_copies_kept_for_absent();
            self.replica.progress_changed.notify_waiters();
        }
        if leaves_me && before.is_none_or(|left| !left.contains(&me)) {
            // That node has kept no tombstones for the remaining copies, but reports the dead ones when it gets them.
            self.replica.foreign_copies().resend_waiting_copies();
        }
    }

    /// Returns the time up to which the awaited members have each other's writes, so that none can still change an
    /// expiry that has passed by then.
    pub(crate) fn removable_until(&self) -> Hlc {
        self.removals.state.lock().removable
    }

    /// Waits until a round has ended, but not beyond `deadline`.
    pub(crate) async fn await_removal(&self, deadline: Instant) {
        let ended = self.removals.ended.notified();
        self.removals.wanted.notify_one();
        let _ = tokio::time::timeout_at(deadline, ended).await;
    }

    /// Starts the next round early if the tombstones that peers have sent are short of room.
    pub(crate) fn hurry_removal(&self) {
        if self.replica.store.collector().pressure(usize::MAX) > Pressure::Low {
            self.removals.wanted.notify_one();
        }
    }

    /// Returns whether this node has removed tombstones that a peer may have lacked at its time `clock`.
    pub(crate) fn has_removed_since(&self, clock: Hlc) -> bool {
        clock.millis() < self.removals.stale_before_ms.load(Relaxed)
    }
}

#[cfg(test)]
mod tests;
