//! Follows the configuration: which slots this node holds, where its writes go, and what happens to keys
//! that it no longer owns.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use rumour_crdt::{ActorId, Hlc, Merged};
use rumour_transport::NodeId;
use tokio::time::Instant;

use super::Replica;
use crate::base::consistency::Consistency;
use crate::base::lite::is_lite;
use crate::cluster::placement::Configuration;
use crate::cluster::slot::slot_of;
use crate::cluster::slot_set::SlotSet;
use crate::replica::outbox::{HolderReach, OutboundChange, PeerQueue, Priority};
use crate::replica::report::conflicts::overwriter;
use crate::replica::report::status::SlotsStatus;
use crate::replica::tracking::Cause;

/// The maximum number of foreign copies examined in one pass.
const FOREIGN_COPIES_PER_PASS: usize = 1024;

/// The maximum number of keys waiting for an owner up to which `given` still reports progress to peers.
const WAITING_LIMIT: usize = 8192;

/// The handover state of the keys that this node no longer owns.
#[derive(Debug, Default)]
pub(crate) struct Departing {
    /// The slots whose owners were offered all local data. That data can be dropped.
    shown: Option<SlotSet>,
    /// The slot at which the scan for foreign copies continues.
    next: u16,
    /// The foreign keys with changes that did not fit in any owner's queue.
    unsent: BTreeSet<Bytes>,
    /// Whether the routes are changing, so that any foreign key may belong in `unsent`.
    is_rerouting: bool,
    rerouted_at: Option<Instant>,
    /// The last key of `unsent` that was examined.
    looked_at: Option<Bytes>,
    /// Suspended slots that this node has yet to drain. Their keys stay until it has.
    undrained: Option<SlotSet>,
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
    /// Applies a change in which nodes hold which slots. `moved_on` says whether the owners were already
    /// offered the slots that this node gives up.
    pub(crate) fn apply_configuration(&self, moved_on: bool) {
        // Held throughout, so that an older state never replaces a newer one.
        let mut slot_state = self.slot_state.lock();
        let (new, routes, undrained) = {
            let cluster = self.cluster.lock();
            (cluster.slot_state(), cluster.routes(), cluster.pending_drain().map(|(_, slots)| slots.clone()))
        };
        {
            let mut departing = self.departing.lock();
            departing.undrained = undrained;
            departing.is_rerouting = true;
        }
        self.progress().set_partial_ownership(routes.is_some());
        if self.fanout.route(&self.node, routes) {
            self.departing.lock().rerouted_at = Some(Instant::now());
            self.note_undelivered();
            self.store_unstored();
            // These keys were not queued for their new owners, whose queues would look as if they had delivered them.
            self.resend_waiting_copies();
        }
        self.expect_new_members();
        self.departing.lock().is_rerouting = false;
        let lineage = self.cluster.lock().configuration().map(Configuration::lineage);
        if new == *slot_state {
            self.follow_slots(lineage, &new.holds);
            return;
        }
        let gained = &new.holds & &!&slot_state.holds;
        if !gained.is_empty() {
            let has_outage = self.has_outage();
            self.store.gain_slots(&gained, self.clock.send_time());
            {
                let mut filling = self.filling.lock();
                filling.gain(&gained);
                self.store.follow_move(!has_outage, &filling.gained, self.clock.send_time());
            }
            self.progress().handle_gained_slots();
        }
        let given_up = &slot_state.holds & &!&new.holds;
        self.keep_former_slots(&given_up);
        // The store may discard a write to a slot that it no longer holds, so such writes must first stop counting.
        self.follow_slots(lineage, &(&slot_state.holds & &new.holds));
        self.store.hold(&new.holds, &new.serves);
        self.follow_slots(lineage, &new.holds);
        // This node receives no more changes for the slots that it has given up.
        self.tracked.all_changed(self.reason(Cause::Unknown));
        self.stale.retain(|key| self.store.serves(key));
        if !moved_on && !given_up.is_empty() {
            // No owner was offered these keys. If this node has only just learned its configuration, they are
            // queued only for the peers that it had connected to.
            let (foreign_copies, _) = self.store.foreign_copies(0, usize::MAX);
            let written = foreign_copies.into_iter().filter(|key| given_up.contains(slot_of(key)));
            self.departing.lock().unsent.extend(written);
        }
        if moved_on && !given_up.is_empty() {
            let missed = self.missed_by_owners(&given_up);
            let mut departing = self.departing.lock();
            departing.unsent.extend(missed);
            departing.note_shown(&given_up);
        }
        *slot_state = new;
    }

    /// Returns when the owners last changed.
    pub(super) fn rerouted_at(&self) -> Option<Instant> {
        self.departing.lock().rerouted_at
    }

    /// Returns the keys in slots that this node gives up whose writes may have been left to sync.
    ///
    /// This node's next repair with an owner no longer covers these slots, but confirms all its writes. If
    /// keys are evicted, the other owners would then take the missing keys for evicted ones, and never send them.
    fn missed_by_owners(&self, given_up: &SlotSet) -> Vec<Bytes> {
        let mut missed = Vec::new();
        for slot in given_up.iter().filter(|_| self.store.has_evicted_keys()) {
            let Some(after) = self.fanout.missed_after(slot) else { continue };
            let is_later = |key: &Bytes| {
                self.store.newest_at(self.store.position(key)).iter().any(|stamp| stamp.time > after)
            };
            missed.extend(self.store.record_keys(slot).into_iter().filter(is_later));
        }
        missed
    }

    /// Returns whether an apparent merge conflict is a plain overwrite. A node that sets a key that it does
    /// not own does not read the key first.
    pub(crate) fn is_overwrite(&self, key: &[u8], merged: &Merged) -> bool {
        overwriter(merged, self.clock.now_ms()).is_some_and(|writer| self.sets_blindly(key, writer))
    }

    /// Returns whether `writer` does not hold a key, so that its plain sets have seen no earlier write.
    pub(super) fn sets_blindly(&self, key: &[u8], writer: ActorId) -> bool {
        let cluster = self.cluster.lock();
        is_lite(writer.get()) || cluster.is_partial() && !cluster.is_held_by(slot_of(key), writer.get())
    }

    /// Returns the time on this node's clock up to which the owners have received all of its foreign copies.
    /// That is `clock` if nothing is waiting, and zero if too much is waiting.
    ///
    /// Sync compares only the slots that both sides hold, so it proves nothing about foreign copies. Every
    /// owner counts: if a single one lacks a value, the key can reappear from that owner once the others have
    /// collected its tombstone.
    pub(crate) fn given(&self, clock: Hlc) -> Hlc {
        if self.store.holds_all() {
            return clock;
        }
        let is_foreign = |key: &[u8]| self.store.is_foreign(key);
        // Buffered records are not in the queues yet.
        let clock = clock.min(self.store.open_writes().open_after());
        self.store_unstored();
        let Some(mut waiting) = self.fanout.waiting_for_owners(WAITING_LIMIT, is_foreign) else {
            return Hlc::ZERO;
        };
        {
            let departing = self.departing.lock();
            if departing.unsent.len() > WAITING_LIMIT {
                return Hlc::ZERO;
            }
            waiting.extend(departing.unsent.iter().filter(|key| is_foreign(key)).cloned());
        }
        let newest = waiting.iter().flat_map(|key| self.store.newest_at(self.store.position(key)));
        newest.map(|stamp| Hlc::from_bits(stamp.time.bits().saturating_sub(1))).fold(clock, Hlc::min)
    }

    /// Handles a peer that has left. It may be an owner that returns without the changes that were queued for
    /// it, so all foreign copies are offered to their owners again.
    pub(crate) fn forget_peer(&self, peer: &NodeId) {
        self.drop_queue_with(|| self.fanout.forget(peer));
    }

    /// Drops the queues that were created for peers after they had left. Each could collect writes up to its limit.
    pub(crate) fn drop_orphaned_queues(&self) {
        let orphans = self.fanout.orphans();
        if !orphans.is_empty() {
            self.drop_queue_with(|| orphans.iter().for_each(|peer| self.fanout.drop_orphan(peer)));
        }
    }

    fn drop_queue_with(&self, remove: impl FnOnce()) {
        self.with_all_stored(|| {
            let (foreign_copies, _) = self.store.foreign_copies(0, usize::MAX);
            self.departing.lock().unsent.extend(foreign_copies);
            remove();
        });
    }

    /// Registers a new link of `queue` to `incarnation`, and returns its number. A queue that is new or has dropped
    /// changes first gets the foreign copies that wait for other owners, or they would count as delivered to it.
    pub(crate) fn link_queue(&self, queue: &PeerQueue, incarnation: u64) -> u64 {
        if self.is_lite() {
            self.drop_undelivered();
        }
        queue.set_lite(is_lite(incarnation));
        let link = queue.outbox.lock().connected(incarnation);
        if !queue.outbox.lock().has_all_waiting() {
            self.store_unstored();
            let (mut left_out, _) = self.store.foreign_copies(0, usize::MAX);
            left_out.retain(|key| !self.fanout.share_waiting(queue, key));
            self.departing.lock().unsent.extend(left_out);
            queue.outbox.lock().mark_all_waiting();
        }
        link
    }

    /// Records that a sync session with `peer` has succeeded. It has not delivered any foreign keys.
    pub(crate) fn finish_repair(&self, peer: &NodeId) {
        if !self.fanout.is_all_queued(peer) {
            self.note_undelivered();
        }
        self.fanout.finish_repair(peer);
    }

    fn note_undelivered(&self) {
        self.store.note_undelivered(self.clock.minted());
    }

    /// Handles the state of a foreign key that the node `incarnation` has returned and this node has merged.
    pub(crate) fn note_fetched(&self, key: &[u8], incarnation: u64) {
        // New routes and their effect on earlier contributions must be seen together.
        let _applying = self.slot_state.lock();
        if self.fanout.is_up_to_date(key, incarnation) {
            self.store.continue_contributions(key, self.clock.due_ms());
        }
    }

    /// Handles a peer that has restarted with no data. Sync fills it, so only foreign keys stay queued.
    pub(crate) fn restart_queue(&self, peer: &NodeId) {
        let queue = self.fanout.queue(peer);
        self.with_all_stored(|| queue.outbox.lock().clear(|key| self.store.is_foreign(key)));
        queue.wake.notify_one();
    }

    /// Drops a foreign copy once its owners have all of it.
    pub(crate) fn release(&self, key: &[u8], version: Option<u64>) {
        if !self.store.is_foreign(key) {
            return;
        }
        let version = version.or_else(|| self.version_without_debt(key));
        if !self.store.release(key, version, |key| self.owes(key)) {
            self.drop_if_kept_for_absent(key, Consistency::Quorum);
        }
    }

    /// Returns the version of a foreign counter or collection whose changes reach every running holder. The holders
    /// answer for them from then on. A debt of this node would make new owners drop their current copies, because a
    /// purge cannot tell that a later version contains an earlier one.
    fn version_without_debt(&self, key: &[u8]) -> Option<u64> {
        if !self.store.has_evicted_keys() {
            return None;
        }
        let version = self
            .store
            .peek(key, self.clock.due_ms(), |entry| entry.contents().map(|_| entry.version()))??;
        match self.fanout.reach_of(key) {
            HolderReach::All => Some(version),
            HolderReach::Connected => self.cluster.lock().are_absent_members_dead().then_some(version),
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
        let is_needed =
            |key: &[u8], level| self.is_unqueued_or(key, || !self.fanout.waits_only_for_absent(key, level));
        // The queues are read once. A second read could fail on a busy lock, and would look like a missing quorum.
        if self.store.has_evicted_keys()
            && let Some(delivery) = self.fanout.delivery_without_absent(key)
            && delivery.reaches(Consistency::One)
        {
            self.fanout.give_up_on_absent(key);
            match self.version_without_debt(key).filter(|_| delivery.reaches(Consistency::Quorum)) {
                None => self.store.evict_foreign(key, |key| is_needed(key, Consistency::One)),
                version => _ = self.store.release(key, version, |key| is_needed(key, Consistency::Quorum)),
            }
        }
        if self.is_removing_without_absent() && self.fanout.waits_only_for_absent(key, enough) {
            self.fanout.give_up_on_absent(key);
            // Another thread may have added an owner or ended a link since the first check.
            self.store.release(key, None, |key| is_needed(key, enough) || !self.is_removing_without_absent());
        }
    }

    /// Applies [`drop_if_kept_for_absent`](Self::drop_if_kept_for_absent) to all foreign copies.
    pub(super) fn drop_copies_kept_for_absent(&self) {
        let (foreign_copies, _) = self.store.foreign_copies(0, usize::MAX);
        foreign_copies.iter().for_each(|key| self.drop_if_kept_for_absent(key, Consistency::Quorum));
    }

    /// Drops the foreign copies for which `owner` has no room to keep tombstones, even if no other owner has them.
    pub(super) fn drop_copies_owned_by(&self, owner: u64) {
        let (mut foreign_copies, _) = self.store.foreign_copies(0, usize::MAX);
        foreign_copies.retain(|key| self.cluster.lock().owns(owner, slot_of(key)));
        foreign_copies.iter().for_each(|key| self.drop_if_kept_for_absent(key, Consistency::One));
    }

    /// Offers the foreign copies that wait for any owner to all their owners again.
    pub(super) fn resend_waiting_copies(&self) {
        let (mut waiting, _) = self.store.foreign_copies(0, usize::MAX);
        waiting.retain(|key| self.fanout.holds(key));
        self.departing.lock().unsent.extend(waiting);
    }

    /// Records a change that did not fit in any owner's queue or in a sync message. If other nodes own the key, it
    /// is kept until there is room, because they may already have been offered the rest of its slot.
    pub(crate) fn keep_unsent(&self, key: &[u8]) {
        if self.cluster.lock().is_owned_by_others(slot_of(key)) {
            self.departing.lock().unsent.insert(Bytes::copy_from_slice(key));
        }
    }

    /// Returns whether the latest change of a key, at the time `newest`, is in flight to a connected owner, or has
    /// reached no owner. Does not block, and returns `true` if it cannot take a lock.
    pub(crate) fn is_in_transit(&self, key: &[u8], newest: Hlc) -> bool {
        let is_unsent = || self.departing.try_lock().is_none_or(|departing| departing.unsent.contains(key));
        self.fanout.is_in_transit(key, newest, self.store.spared_limit())
            || !self.store.holds_all()
                && (is_unsent() || self.store.is_foreign(key) && self.fanout.holds(key))
    }

    /// Returns whether the connected owners of a foreign key are `enough`, and all have this node's state of it. Does
    /// not block, and returns `false` if it cannot take a lock.
    pub(super) fn is_delivered(&self, key: &[u8], enough: Consistency) -> bool {
        let departing = self.departing.try_lock();
        departing.is_some_and(|departing| {
            !departing.is_unsent(key) && self.fanout.waits_only_for_absent(key, enough)
        })
    }

    /// Returns whether an owner may lack this node's state of a key.
    fn owes(&self, key: &[u8]) -> bool {
        self.is_unqueued_or(key, || self.fanout.holds(key))
    }

    /// Returns whether the owner `incarnation` has this node's state of a key once it has acknowledged its queue.
    pub(crate) fn queues_all_for(&self, key: &[u8], incarnation: u64) -> bool {
        self.fanout.is_up_to_date(key, incarnation) && !self.departing.lock().is_unqueued(key)
    }

    /// Returns whether this node has yet to queue a key for its owners, or `is_awaited` finds it in their queues. Both
    /// are checked under one lock, because another thread may be moving the key. `is_awaited` must not block.
    fn is_unqueued_or(&self, key: &[u8], is_awaited: impl FnOnce() -> bool) -> bool {
        let departing = self.departing.lock();
        departing.is_unqueued(key) || is_awaited()
    }

    /// Returns the number of foreign keys whose local changes are not queued for their owners.
    pub(crate) fn unsent_foreign(&self) -> usize {
        self.departing.lock().unsent.len()
    }

    /// Runs one pass over the foreign copies: drops the slots that their owners have completely, and sends
    /// the other keys to their owners. Returns whether another pass should run immediately.
    pub(crate) fn clear_foreign(&self) -> bool {
        if self.is_lite() {
            self.drop_undelivered();
            return false;
        }
        self.store_unstored();
        let (shown, from, unsent) = {
            let mut departing = self.departing.lock();
            let unsent = departing.next_unsent(FOREIGN_COPIES_PER_PASS);
            (departing.shown.take(), departing.next, unsent)
        };
        let mut had_room = true;
        for key in &unsent {
            let is_foreign = self.store.is_foreign(key);
            if is_foreign || self.cluster.lock().is_owned_by_others(slot_of(key)) {
                // The key may have been evicted, expired or flushed.
                let is_gone =
                    is_foreign && self.store.if_absent(key, || _ = self.departing.lock().unsent.remove(key));
                had_room &= is_gone || self.offer(key);
            } else {
                // This node now owns the key, so sync delivers it to the other owners.
                self.departing.lock().unsent.remove(key);
            }
        }
        if self.store.holds_all() {
            return false;
        }
        for slot in shown.iter().flat_map(SlotSet::iter) {
            // The node may have gained the slot again, and must then keep its new horizon.
            let slot_state = self.slot_state.lock();
            if !slot_state.holds.contains(slot) {
                self.store.release_slot(slot, |key| self.owes(key));
            }
        }
        let (foreign_copies, next) = self.store.foreign_copies(from, FOREIGN_COPIES_PER_PASS);
        // Each copy is dropped once the owners have it.
        let is_kept = |key: &Bytes| self.store.is_pinned(key) || self.store.is_former(slot_of(key).into());
        for key in foreign_copies.iter().filter(|key| !is_kept(key)) {
            if self.fanout.holds(key) {
                self.drop_if_kept_for_absent(key, Consistency::Quorum);
            } else {
                had_room &= self.offer(key);
            }
        }
        self.departing.lock().next = next.unwrap_or(0);
        // If a slow owner's queue is full, resending everything to the other owners does not speed it up.
        had_room && next.is_some()
    }

    /// Queues the whole local state of a key for its owners. Returns whether the reachable owners' queues had
    /// room. If not, the key must be offered again.
    fn offer(&self, key: &Bytes) -> bool {
        let had_room = self.fanout.enqueue(key, &OutboundChange::Whole, Priority::Foreign, None);
        if had_room {
            self.departing.lock().unsent.remove(key);
        }
        had_room
    }

    pub(crate) fn slots_status(&self) -> SlotsStatus {
        let slot_state = self.slot_state.lock().clone();
        let (owned, is_partial) = {
            let cluster = self.cluster.lock();
            (cluster.owners().map(|owners| owners.slots_of(self.incarnation)), cluster.is_partial())
        };
        let is_settled = owned.as_ref() == Some(&slot_state.holds) && slot_state.serves == slot_state.holds;
        SlotsStatus {
            owned: owned.map_or(0, |owned| owned.len() as u64),
            held: slot_state.holds.len() as u64,
            served: slot_state.serves.len() as u64,
            moving: is_partial && !is_settled,
            strays: self.count_foreign_copies() as u64,
            near_copies: self.near.as_ref().map_or(0, |near| near.copies().len() as u64),
            near_hits: self.counters.near_hits.get(),
            fetched: self.counters.fetched.get(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::configuration::Standing;
    use crate::cluster::placement::Owners;
    use crate::cluster::placement::testing::{copies, founded, members, name};
    use crate::engine::PinGuard;
    use crate::engine::testing::{engine_at, engine_within};
    use crate::protocols::replication::testing::carry;

    /// Nodes 2, 3 and 4 own all slots, two of them each.
    fn configuration() -> Configuration {
        founded(copies(2), members(2..=4))
    }

    /// Returns a key that node 2 owns.
    fn key_of_others() -> String {
        let owners = Owners::of(&configuration());
        let is_theirs = |key: &String| owners.now(slot_of(key.as_bytes())).contains(&0);
        (0..).map(|number| format!("{number}")).find(is_theirs).expect("one of many")
    }

    fn receive_configuration(here: &Replica, from: &Replica) {
        let standing = from.cluster.lock().standing(&here.node, here.incarnation);
        here.cluster.lock().met(Standing { configuration: Some(configuration()), ..standing }, 1_000_000);
    }

    fn learn_configuration(here: &Replica, from: &Replica) {
        receive_configuration(here, from);
        here.apply_configuration(false);
    }

    #[test]
    fn only_owners_members_and_linked_peers_keep_their_queues() {
        let here = engine_at(1, 1_000_000);
        learn_configuration(&here, &engine_at(2, 1_000_000));
        here.fanout.add_member(&name(5));
        let _link = here.fanout.queue(&name(6));
        here.fanout.add_member(&name(7));
        here.forget_peer(&name(7));
        here.fanout.offer_to(&name(7), b"late");
        assert_eq!(here.fanout.orphans(), [name(7)]);

        here.drop_orphaned_queues();
        assert_eq!(here.fanout.queue_count(), 5);
    }

    #[test]
    fn write_that_an_owner_missed_is_sent_after_moving_on_if_the_cluster_evicts() {
        for has_evicted in [true, false] {
            let (here, owner, key) = (engine_at(1, 1_000_000), engine_at(2, 1_000_000), key_of_others());
            if has_evicted {
                here.store.note_evictions();
            }
            here.engine().set_plain(&key, "v");
            receive_configuration(&here, &owner);
            here.apply_configuration(true);
            here.clear_foreign();
            carry(&here, &owner);
            // Without eviction, sync between the owners delivers it.
            assert_eq!(owner.store.version(key.as_bytes()).is_some(), has_evicted);
        }
    }

    #[test]
    fn copy_for_an_absent_owner_is_evicted_only_if_this_node_and_the_cluster_evict() {
        for (is_limited, has_evicted) in [(true, true), (true, false), (false, true)] {
            let here =
                if is_limited { engine_within(1, 1_000_000, 1 << 20) } else { engine_at(1, 1_000_000) };
            let (owner, key) = (engine_at(2, 1_000_000), key_of_others());
            learn_configuration(&here, &owner);
            if has_evicted {
                here.store.note_evictions();
            }
            here.engine().set_plain(&key, "v");
            here.clear_foreign();
            assert!(here.store.version(key.as_bytes()).is_some(), "no owner has the write yet");
            carry(&here, &owner);
            assert_eq!(here.store.version(key.as_bytes()).is_none(), is_limited && has_evicted);
        }
    }

    #[test]
    fn copy_that_is_acknowledged_while_in_use_is_released_afterwards() {
        let (here, key) = (engine_at(1, 1_000_000), key_of_others());
        let others = [2, 3, 4].map(|actor| engine_at(actor, 1_000_000));
        learn_configuration(&here, &others[0]);
        let pinned = PinGuard::new(&here, vec![key.clone().into()]);
        here.engine().set_plain(&key, "v");
        others.iter().for_each(|owner| _ = carry(&here, owner));
        assert!(here.store.version(key.as_bytes()).is_some());
        drop(pinned);
        assert_eq!(here.store.version(key.as_bytes()), None);
    }

    #[test]
    fn copy_that_an_owner_replicates_after_its_read_is_released_if_the_cluster_evicts() {
        for has_evicted in [true, false] {
            let (here, owner, key) = (engine_at(1, 1_000_000), engine_at(2, 1_000_000), key_of_others());
            learn_configuration(&here, &owner);
            if has_evicted {
                here.store.note_evictions();
            }
            owner.engine().write(key.as_bytes(), |key| key.add(2)).expect("it serves").expect("a number");
            owner.fanout.enqueue_for(&here.node, &key.clone().into(), None);
            carry(&owner, &here);
            assert_eq!(here.store.version(key.as_bytes()).is_none(), has_evicted);
        }
    }

    #[test]
    fn foreign_key_stays_queued_for_a_restarted_owner() {
        let (here, owner, key) = (engine_at(1, 1_000_000), engine_at(2, 1_000_000), key_of_others());
        learn_configuration(&here, &owner);
        here.engine().set_plain(&key, "v");
        here.restart_queue(&owner.node);
        carry(&here, &owner);
        assert!(owner.store.version(key.as_bytes()).is_some());
    }

    #[test]
    fn new_queue_of_a_returning_owner_gets_the_copies_that_wait_for_others() {
        let (here, owner, key) = (engine_at(1, 1_000_000), engine_at(2, 1_000_000), key_of_others());
        learn_configuration(&here, &owner);
        here.engine().set_plain(&key, "v");
        here.forget_peer(&owner.node);
        here.clear_foreign();
        here.apply_configuration(false);
        assert_eq!((here.unsent_foreign(), here.fanout.stranded(&[])), (0, 1), "no owner has the write");
        carry(&here, &owner);
        assert!(owner.store.version(key.as_bytes()).is_some());
        assert_eq!(here.fanout.stranded(&[]), 0);
    }

    /// A node accepts writes before it knows its cluster and has connected to all owners.
    #[test]
    fn write_before_joining_stays_until_every_owner_has_it() {
        let [here, met] = [1, 2].map(|actor| engine_at(actor, 1_000_000));
        here.fanout.queue(&met.node);
        let key = key_of_others();
        here.engine().set_plain(&key, "v");
        learn_configuration(&here, &met);
        assert!(here.store.is_foreign(key.as_bytes()));
        carry(&here, &met);
        assert!(here.store.version(key.as_bytes()).is_some(), "the other owner lacks it");
        here.clear_foreign();
        let holds = |node: u64| here.fanout.queue(&name(node)).outbox.lock().holds(key.as_bytes());
        assert!(holds(3) || holds(4));
        let written = here.store.newest_at(here.store.position(key.as_bytes()));
        assert!(written.iter().all(|stamp| here.given(Hlc::MAX) < stamp.time), "an owner was not given it");
    }

    #[test]
    fn slot_that_is_gained_again_before_its_release_keeps_its_horizon() {
        let (here, slots) = (engine_within(1, 1_000_000, 1 << 20), SlotSet::from_iter([slot_of(b"key")]));
        here.store.note_evictions();
        here.departing.lock().shown = Some(slots.clone());
        here.store.gain_slots(&slots, here.clock.send_time());
        here.store.hold(&slots, &slots);
        assert!(here.store.may_be_evicted(b"key"));
        here.clear_foreign();
        assert!(here.store.may_be_evicted(b"key"));
    }

    #[test]
    fn unsent_keys_are_spared_from_eviction_until_gone() {
        let engine = engine_at(1, 1_000_000);
        engine.store.hold(&SlotSet::none(), &SlotSet::none());
        let keys = (0..FOREIGN_COPIES_PER_PASS + 1).map(|key| Bytes::from(format!("{key}")));
        engine.departing.lock().unsent.extend(keys);
        assert!(engine.is_in_transit(b"0", Hlc::MAX) && !engine.is_in_transit(b"another", Hlc::MAX));
        engine.clear_foreign();
        assert_eq!(engine.unsent_foreign(), 1, "a bounded number at a time");
        engine.clear_foreign();
        assert_eq!(engine.unsent_foreign(), 0);
    }
}
