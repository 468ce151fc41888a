//! Delivers the copies of keys that other nodes own, and drops them once those owners have them.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use rumour_crdt::Hlc;
use rumour_transport::NodeId;
use tokio::time::Instant;

use super::Replica;
use crate::base::consistency::Consistency;
use crate::base::lite::is_lite;
use crate::cluster::slot::slot_of;
use crate::cluster::slot_set::SlotSet;
use crate::replica::outbox::{HolderReach, OutboundChange, PeerQueue, Priority};

/// The maximum number of foreign copies examined in one pass.
const FOREIGN_COPIES_PER_PASS: usize = 1024;

/// The maximum number of keys waiting for an owner up to which `given` still reports progress to peers.
const WAITING_LIMIT: usize = 8192;

/// The handover state of the keys that this node no longer owns.
#[derive(Debug, Default)]
pub(super) struct Departing {
    /// The slots whose owners were offered all local data. That data can be dropped.
    shown: Option<SlotSet>,
    /// The slot at which the scan for foreign copies continues.
    next: u16,
    /// The foreign keys with changes that did not fit in any owner's queue.
    pub(super) unsent: BTreeSet<Bytes>,
    /// Whether the routes are changing, so that any foreign key may belong in `unsent`.
    pub(super) is_rerouting: bool,
    pub(super) rerouted_at: Option<Instant>,
    /// The last key of `unsent` that was examined.
    looked_at: Option<Bytes>,
    /// Suspended slots that this node has yet to drain. Their keys stay until it has.
    pub(super) undrained: Option<SlotSet>,
}

impl Departing {
    /// Records that the owners of these slots have all local data, or that it is waiting in `unsent`.
    pub(super) fn note_shown(&mut self, slots: &SlotSet) {
        self.shown = Some(self.shown.iter().fold(slots.clone(), |slots, shown| &slots | shown));
    }

    pub(super) fn forget_unsent(&mut self) {
        self.unsent.clear();
    }

    fn is_unsent(&self, key: &[u8]) -> bool {
        self.is_rerouting || self.unsent.contains(key)
    }

    /// Returns whether the node has yet to queue a key for its owners.
    fn is_unqueued(&self, key: &[u8]) -> bool {
        self.is_unsent(key) || self.undrained.as_ref().is_some_and(|slots| slots.contains(slot_of(key)))
    }

    /// Returns at most `limit` unsent keys, in round-robin order.
    fn next_unsent(&mut self, limit: usize) -> Vec<Bytes> {
        let after = self.looked_at.take().map_or(Bound::Unbounded, Bound::Excluded);
        let keys: Vec<Bytes> = self.unsent.range((after, Bound::Unbounded)).take(limit).cloned().collect();
        if keys.len() == limit {
            self.looked_at = keys.last().cloned();
        }
        keys
    }
}

impl Replica {
    pub(crate) fn foreign_copies(&self) -> ForeignCopies<'_> {
        ForeignCopies { replica: self }
    }
}

/// Hands a replica's foreign copies over to their owners.
pub(crate) struct ForeignCopies<'a> {
    replica: &'a Replica,
}

impl ForeignCopies<'_> {
    /// Returns when the owners last changed.
    pub(super) fn rerouted_at(&self) -> Option<Instant> {
        self.replica.departing.lock().rerouted_at
    }

    /// Returns the time on this node's clock up to which the owners have received all of its foreign copies.
    /// That is `clock` if nothing is waiting, and zero if too much is waiting.
    ///
    /// Sync compares only the slots that both sides hold, so it proves nothing about foreign copies. Every
    /// owner counts: if a single one lacks a value, the key can reappear from that owner once the others have
    /// collected its tombstone.
    pub(crate) fn given(&self, clock: Hlc) -> Hlc {
        if self.replica.store.slots.holds_all() {
            return clock;
        }
        let is_foreign = |key: &[u8]| self.replica.store.slots.is_foreign(key);
        // Buffered records are not in the queues yet.
        let clock = clock.min(self.replica.store.open_writes().open_after());
        self.replica.store_unstored();
        let Some(mut waiting) = self.replica.fanout.waiting_for_owners(WAITING_LIMIT, is_foreign) else {
            return Hlc::ZERO;
        };
        {
            let departing = self.replica.departing.lock();
            if departing.unsent.len() > WAITING_LIMIT {
                return Hlc::ZERO;
            }
            waiting.extend(departing.unsent.iter().filter(|key| is_foreign(key)).cloned());
        }
        let newest =
            waiting.iter().flat_map(|key| self.replica.store.newest_at(self.replica.store.position(key)));
        newest.map(|stamp| Hlc::from_bits(stamp.time.bits().saturating_sub(1))).fold(clock, Hlc::min)
    }

    /// Handles a peer that has left. It may be an owner that returns without the changes that were queued for
    /// it, so all foreign copies are offered to their owners again.
    pub(crate) fn forget_peer(&self, peer: &NodeId) {
        self.drop_queue_with(|| self.replica.fanout.forget(peer));
    }

    /// Drops the queues that were created for peers after they had left. Each could collect writes up to its limit.
    pub(crate) fn drop_orphaned_queues(&self) {
        let orphans = self.replica.fanout.orphans();
        if !orphans.is_empty() {
            self.drop_queue_with(|| orphans.iter().for_each(|peer| self.replica.fanout.drop_orphan(peer)));
        }
    }

    fn drop_queue_with(&self, remove: impl FnOnce()) {
        self.replica.with_all_stored(|| {
            let (foreign_copies, _) = self.replica.store.foreign_copies(0, usize::MAX);
            self.replica.departing.lock().unsent.extend(foreign_copies);
            remove();
        });
    }

    /// Registers a new link of `queue` to `incarnation`, and returns its number. A queue that is new or has dropped
    /// changes first gets the foreign copies that wait for other owners, or they would count as delivered to it.
    pub(crate) fn link_queue(&self, queue: &PeerQueue, incarnation: u64) -> u64 {
        if self.replica.is_lite() {
            self.drop_undelivered();
        }
        queue.set_lite(is_lite(incarnation));
        let link = queue.outbox.lock().connected(incarnation);
        if !queue.outbox.lock().has_all_waiting() {
            self.replica.store_unstored();
            let (mut left_out, _) = self.replica.store.foreign_copies(0, usize::MAX);
            left_out.retain(|key| !self.replica.fanout.share_waiting(queue, key));
            self.replica.departing.lock().unsent.extend(left_out);
            queue.outbox.lock().mark_all_waiting();
        }
        link
    }

    /// Records that a sync session with `peer` has succeeded. It has not delivered any foreign keys.
    pub(crate) fn finish_repair(&self, peer: &NodeId) {
        if !self.replica.fanout.is_all_queued(peer) {
            self.note_undelivered();
        }
        self.replica.fanout.finish_repair(peer);
    }

    pub(super) fn note_undelivered(&self) {
        self.replica.store.note_undelivered(self.replica.clock.minted());
    }

    /// Handles the state of a foreign key that the node `incarnation` has returned and this node has merged.
    pub(crate) fn note_fetched(&self, key: &[u8], incarnation: u64) {
        // New routes and their effect on earlier contributions must be seen together.
        let _applying = self.replica.slot_state.lock();
        if self.replica.fanout.is_up_to_date(key, incarnation) {
            self.replica.store.continue_contributions(key, self.replica.clock.due_ms());
        }
    }

    /// Handles a peer that has restarted with no data. Sync fills it, so only foreign keys stay queued.
    pub(crate) fn restart_queue(&self, peer: &NodeId) {
        let queue = self.replica.fanout.queue(peer);
        self.replica
            .with_all_stored(|| queue.outbox.lock().clear(|key| self.replica.store.slots.is_foreign(key)));
        queue.wake.notify_one();
    }

    /// Drops a foreign copy once its owners have all of it.
    pub(crate) fn release(&self, key: &[u8], version: Option<u64>) {
        if !self.replica.store.slots.is_foreign(key) {
            return;
        }
        let version = version.or_else(|| self.version_without_debt(key));
        if !self.replica.store.release(key, version, |key| self.owes(key)) {
            self.drop_if_kept_for_absent(key, Consistency::Quorum);
        }
    }

    /// Returns the version of a foreign counter or collection whose changes reach every running holder. The holders
    /// answer for them from then on. A debt of this node would make new owners drop their current copies, because a
    /// purge cannot tell that a later version contains an earlier one.
    fn version_without_debt(&self, key: &[u8]) -> Option<u64> {
        if !self.replica.store.has_evicted_keys() {
            return None;
        }
        let version = self
            .replica
            .store
            .peek(key, self.replica.clock.due_ms(), |entry| entry.contents().map(|_| entry.version()))??;
        match self.replica.fanout.reach_of(key) {
            HolderReach::All => Some(version),
            HolderReach::Connected => {
                self.replica.cluster.lock().are_absent_members_dead().then_some(version)
            }
            HolderReach::Incomplete => None,
        }
    }

    /// Drops a foreign copy that only disconnected owners lack, once the cluster evicts or removes tombstones without
    /// a member. The copy receives no writes, so it would bring back old data after the owners have evicted the key or
    /// removed its tombstone. It would also take memory from the cache for the whole outage.
    ///
    /// Unless it can be evicted, the copy stays until `enough` owners have it. Fewer than a majority can stop or crash
    /// without a reported loss, so the owners [keep their tombstones](crate::replica::state::removal) for such a copy instead.
    fn drop_if_kept_for_absent(&self, key: &[u8], enough: Consistency) {
        let is_needed = |key: &[u8], level| {
            self.is_unqueued_or(key, || !self.replica.fanout.waits_only_for_absent(key, level))
        };
        // The queues are read once. A second read could fail on a busy lock, and would look like a missing quorum.
        if self.replica.store.has_evicted_keys()
            && let Some(delivery) = self.replica.fanout.delivery_without_absent(key)
            && delivery.reaches(Consistency::One)
        {
            self.replica.fanout.give_up_on_absent(key);
            match self.version_without_debt(key).filter(|_| delivery.reaches(Consistency::Quorum)) {
                None => self.replica.store.evict_foreign(key, |key| is_needed(key, Consistency::One)),
                version => {
                    self.replica.store.release(key, version, |key| is_needed(key, Consistency::Quorum));
                }
            }
        }
        if self.replica.remover().is_removing_without_absent()
            && self.replica.fanout.waits_only_for_absent(key, enough)
        {
            self.replica.fanout.give_up_on_absent(key);
            // Another thread may have added an owner or ended a link since the first check.
            self.replica.store.release(key, None, |key| {
                is_needed(key, enough) || !self.replica.remover().is_removing_without_absent()
            });
        }
    }

    /// Applies [`drop_if_kept_for_absent`](Self::drop_if_kept_for_absent) to all foreign copies.
    pub(super) fn drop_copies_kept_for_absent(&self) {
        let (foreign_copies, _) = self.replica.store.foreign_copies(0, usize::MAX);
        foreign_copies.iter().for_each(|key| self.drop_if_kept_for_absent(key, Consistency::Quorum));
    }

    /// Drops the foreign copies for which `owner` has no room to keep tombstones, even if no other owner has them.
    pub(super) fn drop_copies_owned_by(&self, owner: u64) {
        let (mut foreign_copies, _) = self.replica.store.foreign_copies(0, usize::MAX);
        foreign_copies.retain(|key| self.replica.cluster.lock().owns(owner, slot_of(key)));
        foreign_copies.iter().for_each(|key| self.drop_if_kept_for_absent(key, Consistency::One));
    }

    /// Offers the foreign copies that wait for any owner to all their owners again.
    pub(super) fn resend_waiting_copies(&self) {
        let (mut waiting, _) = self.replica.store.foreign_copies(0, usize::MAX);
        waiting.retain(|key| self.replica.fanout.holds(key));
        self.replica.departing.lock().unsent.extend(waiting);
    }

    /// Records a change that did not fit in any owner's queue or in a sync message. If other nodes own the key, it
    /// is kept until there is room, because they may already have been offered the rest of its slot.
    pub(crate) fn keep_unsent(&self, key: &[u8]) {
        if self.replica.cluster.lock().is_owned_by_others(slot_of(key)) {
            self.replica.departing.lock().unsent.insert(Bytes::copy_from_slice(key));
        }
    }

    /// Returns whether the latest change of a key, at the time `newest`, is in flight to a connected owner, or has
    /// reached no owner. Does not block, and returns `true` if it cannot take a lock.
    pub(crate) fn is_in_transit(&self, key: &[u8], newest: Hlc) -> bool {
        let is_unsent =
            || self.replica.departing.try_lock().is_none_or(|departing| departing.unsent.contains(key));
        self.replica.fanout.is_in_transit(key, newest, self.replica.store.spared_limit())
            || !self.replica.store.slots.holds_all()
                && (is_unsent() || self.replica.store.slots.is_foreign(key) && self.replica.fanout.holds(key))
    }

    /// Returns whether the connected owners of a foreign key are `enough`, and all have this node's state of it. Does
    /// not block, and returns `false` if it cannot take a lock.
    pub(super) fn is_delivered(&self, key: &[u8], enough: Consistency) -> bool {
        let departing = self.replica.departing.try_lock();
        departing.is_some_and(|departing| {
            !departing.is_unsent(key) && self.replica.fanout.waits_only_for_absent(key, enough)
        })
    }

    /// Returns whether an owner may lack this node's state of a key.
    fn owes(&self, key: &[u8]) -> bool {
        self.is_unqueued_or(key, || self.replica.fanout.holds(key))
    }

    /// Returns whether the owner `incarnation` has this node's state of a key once it has acknowledged its queue.
    pub(crate) fn queues_all_for(&self, key: &[u8], incarnation: u64) -> bool {
        self.replica.fanout.is_up_to_date(key, incarnation) && !self.replica.departing.lock().is_unqueued(key)
    }

    /// Returns whether this node has yet to queue a key for its owners, or `is_awaited` finds it in their queues. Both
    /// are checked under one lock, because another thread may be moving the key. `is_awaited` must not block.
    fn is_unqueued_or(&self, key: &[u8], is_awaited: impl FnOnce() -> bool) -> bool {
        let departing = self.replica.departing.lock();
        departing.is_unqueued(key) || is_awaited()
    }

    /// Returns the number of foreign keys whose local changes are not queued for their owners.
    pub(crate) fn unsent_foreign(&self) -> usize {
        self.replica.departing.lock().unsent.len()
    }

    /// Runs one pass over the foreign copies: drops the slots that their owners have completely, and sends
    /// the other keys to their owners. Returns whether another pass should run immediately.
    pub(crate) fn clear_foreign(&self) -> bool {
        if self.replica.is_lite() {
            self.drop_undelivered();
            return false;
        }
        self.replica.store_unstored();
        let (shown, from, unsent) = {
            let mut departing = self.replica.departing.lock();
            let unsent = departing.next_unsent(FOREIGN_COPIES_PER_PASS);
            (departing.shown.take(), departing.next, unsent)
        };
        let mut had_room = true;
        for key in &unsent {
            let is_foreign = self.replica.store.slots.is_foreign(key);
            if is_foreign || self.replica.cluster.lock().is_owned_by_others(slot_of(key)) {
                // The key may have been evicted, expired or flushed.
                let is_gone = is_foreign
                    && self
                        .replica
                        .store
                        .if_absent(key, || _ = self.replica.departing.lock().unsent.remove(key));
                had_room &= is_gone || self.offer(key);
            } else {
                // This node now owns the key, so sync delivers it to the other owners.
                self.replica.departing.lock().unsent.remove(key);
            }
        }
        if self.replica.store.slots.holds_all() {
            return false;
        }
        for slot in shown.iter().flat_map(SlotSet::iter) {
            // The node may have gained the slot again, and must then keep its new horizon.
            let slot_state = self.replica.slot_state.lock();
            if !slot_state.holds.contains(slot) {
                self.replica.store.release_slot(slot, |key| self.owes(key));
            }
        }
        let (foreign_copies, next) = self.replica.store.foreign_copies(from, FOREIGN_COPIES_PER_PASS);
        // Each copy is dropped once the owners have it.
        let is_kept = |key: &Bytes| {
            self.replica.store.is_pinned(key) || self.replica.store.slots.is_former(slot_of(key).into())
        };
        for key in foreign_copies.iter().filter(|key| !is_kept(key)) {
            if self.replica.fanout.holds(key) {
                self.drop_if_kept_for_absent(key, Consistency::Quorum);
            } else {
                had_room &= self.offer(key);
            }
        }
        self.replica.departing.lock().next = next.unwrap_or(0);
        // If a slow owner's queue is full, resending everything to the other owners does not speed it up.
        had_room && next.is_some()
    }

    /// Queues the whole local state of a key for its owners. Returns whether the reachable owners' queues had
    /// room. If not, the key must be offered again.
    fn offer(&self, key: &Bytes) -> bool {
        let had_room = self.replica.fanout.enqueue(key, &OutboundChange::Whole, Priority::Foreign, None);
        if had_room {
            self.replica.departing.lock().unsent.remove(key);
        }
        had_room
    }

    /// Drops the logs of disconnected owners, and the copies that only they lack. Unlike other nodes, a lite node never
    /// offers a copy again.
    ///
    /// The owners stop keeping tombstones for a lite node when it disconnects, so no write may outlast the link that was
    /// to deliver it. Each answered write has reached an owner, which relays it to the others.
    pub(super) fn drop_undelivered(&self) {
        self.replica.with_all_stored(|| {
            if self.replica.fanout.clear_unlinked(|| self.replica.clock.latest()) {
                self.replica.store.note_undelivered(self.replica.clock.minted());
            }
        });
        self.replica.departing.lock().forget_unsent();

        let (copies, _) = self.replica.store.foreign_copies(0, usize::MAX);
        for key in copies {
            if self.replica.is_cut_off_from(&key) {
                self.replica.store.discard_foreign(&key);
            } else if !self.replica.store.is_pinned(&key) {
                self.release(&key, None);
            }
        }
    }
}

#[cfg(test)]
mod tests;
