//! Keeps the list of the other owners and their confirmations current, and tracks which slots are still being copied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use rumour_crdt::{ActorId, Hlc};
use tokio::time::Instant;

use crate::base::lite::is_lite;
use crate::cluster::placement::RingEpoch;
use crate::cluster::slot_set::SlotSet;
use crate::replica::Replica;
use crate::replica::progress::evidence::{DirectAccess, OwnerSlots, OwnerView};
use crate::replica::progress::{Capacity, Confirmed, later};

/// A stamp may be a moment older than the clock when its write begins, so confirmations stay this far behind.
const QUEUEING_MS: u64 = 20;

/// For this long after a copy, a writer may not know yet that this node holds its slot.
pub(crate) const NEW_OWNER_GRACE: Duration = Duration::from_secs(2);

/// A map from each other owner to the member whose slots it holds.
type Places = BTreeMap<ActorId, u64>;

/// This node's progress in copying the slots that it has gained.
#[derive(Debug)]
pub(crate) struct Filling {
    /// The slots that have not been copied from any peer yet.
    pub(crate) unfilled: SlotSet,
    /// The unfilled slots that no peer has started to send.
    pub(crate) untouched: SlotSet,
    /// All slots of the latest fill, until the owners change after its end.
    pub(crate) gained: SlotSet,
    /// The peers from which this node has copied since it last gained slots.
    sources: BTreeSet<ActorId>,
    /// Whether copying is in progress. Stays `true` until the node has caught up.
    is_active: bool,
    /// The configuration and the owners for which slots were last assigned.
    assigned: Option<(Option<RingEpoch>, Places)>,
    /// The watermark when this node last knew no other owner. It says nothing about owners that are met later.
    alone_until: Hlc,
    /// The time at which this node first tracked its owners, just after it started.
    pub(crate) started: Hlc,
}

impl Default for Filling {
    fn default() -> Self {
        Self {
            unfilled: SlotSet::all(),
            untouched: SlotSet::all(),
            gained: SlotSet::all(),
            sources: BTreeSet::new(),
            is_active: true,
            assigned: None,
            alone_until: Hlc::ZERO,
            started: Hlc::ZERO,
        }
    }
}

impl Filling {
    pub(crate) fn gain(&mut self, slots: &SlotSet) {
        self.unfilled = &self.unfilled | slots;
        self.gained = if self.is_active { &self.gained | slots } else { self.unfilled.clone() };
        self.is_active = true;
        self.untouched = &self.untouched | slots;
        self.sources.clear();
    }

    /// Records that a peer has sent all its keys in the slots that both nodes hold.
    pub(crate) fn record_copy(&mut self, source: ActorId, slots: &SlotSet) {
        self.record_filled(slots);
        if self.is_active {
            self.sources.insert(source);
        }
    }

    pub(crate) fn record_filled(&mut self, slots: &SlotSet) {
        self.unfilled = &self.unfilled & &!slots;
    }

    /// Decides whether copying is still in progress, or must start again.
    fn update_activity(
        &mut self,
        is_established: bool,
        is_any_alive: bool,
        has_caught_up: bool,
        holds: &SlotSet,
    ) {
        match (is_established, self.is_active) {
            // A founder has no peer to copy from.
            (true, _) if !is_any_alive => {
                self.unfilled = SlotSet::none();
                self.is_active = false;
            }
            (true, _) => self.is_active &= !has_caught_up || !(&self.unfilled & holds).is_empty(),
            // This node has switched to another cluster.
            (false, false) => self.gain(&SlotSet::all()),
            (false, true) => {}
        }
    }

    #[cfg(test)]
    pub(crate) fn finish(&mut self) {
        self.unfilled = SlotSet::none();
        self.is_active = false;
    }
}

impl Replica {
    /// Updates the list of owners, and their confirmations of this node's writes.
    pub(crate) fn track_owners(&self, is_connected: impl Fn(ActorId) -> bool) {
        let (actors, is_any_alive, agreed) = self.other_owners();
        let mut members = actors.clone();
        let (routes, places, progress, is_established, has_caught_up) = {
            let cluster = self.cluster.lock();
            members.retain(|actor| cluster.configuration().is_some_and(|agreed| agreed.names(actor.get())));
            let places: Places = actors.iter().map(|actor| (*actor, cluster.place_of(actor.get()))).collect();
            let progress =
                Vec::from_iter(actors.iter().map(|actor| (*actor, cluster.progress_of(actor.get()))));
            (cluster.routes(), places, progress, cluster.is_established(), cluster.has_caught_up())
        };

        let has_outage = self.has_outage();
        let has_joined = !self.cluster.lock().is_joining();
        let is_joining = !has_joined || self.phase.awaits_purges.load(SeqCst);
        if is_joining {
            self.fanout.confirm_from_start(|| self.clock.is_pristine());
        }

        let holds = self.slot_state.lock().holds.clone();
        let owners = Vec::from_iter(
            actors.iter().map(|&actor| OwnerView { actor, is_connected: is_connected(actor) }),
        );
        let confirmed = self.confirmed_own_writes(&actors);

        let mut filling = self.filling.lock();
        let clock = self.clock.send_time();
        if filling.started == Hlc::ZERO {
            filling.started = clock;
        }
        self.store.set_alone(owners.is_empty());
        if !is_any_alive {
            filling.alone_until = agreed;
        } else if agreed > filling.alone_until {
            self.store.raise_floor(agreed);
        }

        if filling.is_active && is_any_alive {
            self.progress().owners().debts.note_filling(&filling.gained, later(clock, NEW_OWNER_GRACE));
        }
        let has_source = is_any_alive && actors.iter().any(|actor| !is_lite(actor.get()));
        filling.update_activity(is_established, has_source, has_caught_up, &holds);

        let may_evict = self.store.is_eviction_enabled();
        let knowledge = &mut *self.progress().owners();
        let confirmations = &mut knowledge.confirmations;
        if may_evict {
            confirmations.sample_settled(clock);
        }
        confirmations.track(&owners, clock);
        if has_outage {
            confirmations.note_outage(clock);
        }
        for member in members.into_iter().filter(|member| confirmations.poll_admitted_unseen(*member)) {
            knowledge.debts.extend_own_debts_to(member, clock);
        }
        if may_evict {
            confirmations.date_first_owners(clock);
        }
        progress.into_iter().for_each(|(owner, progress)| confirmations.set_progress(owner, progress));

        let is_owner = |(owner, _): &(ActorId, Hlc)| actors.contains(owner);
        let confirmed = Confirmed(confirmed.into_iter().filter(is_owner).collect());
        confirmations.report(ActorId::new(self.incarnation), &confirmed, clock);

        let assigned =
            Some((routes.as_ref().map(|routes| routes.owners.configuration().epoch()), places.clone()));
        if filling.assigned != assigned {
            filling.assigned = assigned;
            if !filling.is_active {
                filling.gained = SlotSet::none();
            }
            let slots_of = |actor: ActorId| {
                if is_lite(actor.get()) {
                    return Some(OwnerSlots { owned: SlotSet::none(), former: SlotSet::none() });
                }
                let owners = &routes.as_ref()?.owners;
                let owned = owners.slots_of(*places.get(&actor)?);
                Some(OwnerSlots { owned, former: owners.former_slots_of(actor.get()) })
            };
            confirmations.assign(slots_of, clock);
        }
        confirmations.finish_tracking(is_joining);

        let is_moving = is_any_alive && (filling.is_active || is_joining) || confirmations.is_any_moving();
        // In an outage, the debts would only come later, and purge a node that has already become ready.
        if has_outage && is_joining {
            self.store.move_protection().cancel_move_grace();
        }
        self.store.move_protection().follow_move(is_moving && !has_outage, &filling.gained, clock);

        let shares_keys =
            |owner: &&OwnerView| owner.is_connected && !is_lite(owner.actor.get()) && !self.is_lite();
        let compared = Vec::from_iter(owners.iter().filter(shares_keys).map(|owner| owner.actor));
        self.store.comparisons().track_compared_owners(&compared, is_moving, Instant::now());
    }

    /// Returns whether a member is down without a graceful stop. A node that started after such a stop knows of
    /// it only from the member's last report, which peers relay.
    pub(crate) fn has_outage(&self) -> bool {
        let unreachable = self.cluster.lock().unexplained_absences();
        unreachable.into_iter().any(|member| !self.progress().has_last_report(ActorId::new(member)))
    }

    /// Returns the time up to which each peer has this node's own writes.
    fn confirmed_own_writes(&self, owners: &[ActorId]) -> Vec<(ActorId, Hlc)> {
        let before = Hlc::from_parts(self.clock.send_time().millis().saturating_sub(QUEUEING_MS), 0);
        // Only an eviction can lose a write that one owner has yet to relay to another.
        let may_evict_soon = self.store.may_any_evict() && !self.store.is_far_from_limit();
        let relayed_until = if may_evict_soon { self.store.floor_time() } else { Hlc::MAX };
        let confirmed = self.fanout.confirmed(before.min(self.logged_until()), relayed_until);
        if self.clock.is_pristine() && !self.fanout.has_logged() && self.is_filling() {
            // This node has nothing of its own yet. No merged state would be confirmed for any owner until it has
            // synced with that owner.
            return owners.iter().map(|owner| (*owner, before)).collect();
        }
        confirmed
    }

    /// Returns the incarnations that may be owed purges, whether any of them may be running, and the watermark.
    fn other_owners(&self) -> (Vec<ActorId>, bool, Hlc) {
        // A node that has just started may know a member only from the configuration.
        let clock = self.clock.send_time();
        let cluster = self.cluster.lock();
        let members = cluster.other_members();
        let alive = members.iter().filter(|(_, is_dead)| !is_dead).map(|(member, _)| ActorId::new(*member));
        let mut watermarks = self.progress().watermarks();
        watermarks.retire_dead(|actor| cluster.has_ended(actor.get()), clock);
        if self.is_lite() {
            watermarks.drop_former_members(|actor| members.iter().any(|(member, _)| *member == actor.get()));
        }
        let mut actors = watermarks.owners_with(alive);
        let is_any_alive = !actors.is_empty();
        // A dead member stands for its successor, which inherits the debts. The successor may already accept
        // writes on the other side of a partition.
        for member in members.into_iter().map(|(member, _)| ActorId::new(member)) {
            if !actors.contains(&member) {
                actors.push(member);
            }
        }
        (actors, is_any_alive, watermarks.agreed())
    }

    pub(crate) fn is_filling(&self) -> bool {
        self.filling.lock().is_active
    }

    /// Returns the memory state to report to a peer. A node that is being filled takes every key of each peer once. It
    /// may wait long for its admission, and a full node would evict the same keys after each repair.
    pub(crate) fn capacity_for(&self, peer: ActorId) -> Capacity {
        let capacity = self.store.capacity();
        let filling = self.filling.lock();
        if filling.is_active && !filling.sources.contains(&peer) { capacity.taking_all() } else { capacity }
    }

    /// Returns the time up to which a peer has received, or been purged of, everything that this node holds.
    /// When keys are evicted, a sync session proves no more than this, because it does not transfer every
    /// key.
    pub(crate) fn confirmed_for(&self, peer: ActorId) -> Hlc {
        if self.store.has_evicted_keys() {
            self.progress().owners().confirmations.has_all_until(peer)
        } else {
            Hlc::MAX
        }
    }

    /// Requests a repair with every other owner.
    pub(crate) fn request_repairs(&self) {
        let clock = self.clock.send_time();
        self.progress().owners().confirmations.request_repairs(clock);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::placement::testing::name;
    use crate::engine::testing::engine_within;
    use crate::replica::progress::MayLack;

    #[test]
    fn node_takes_every_key_of_each_peer_once_after_it_gains_slots() {
        let replica = engine_within(1, 1_000_000, 1_000_000);
        let [source, other] = [2, 3].map(ActorId::new);
        let may_lack = || [source, other].map(|peer| replica.capacity_for(peer).may_lack);
        let slots = |slots: &[u16]| slots.iter().copied().collect::<SlotSet>();
        assert_eq!(replica.capacity_for(source), Capacity { is_limited: true, ..Capacity::default() });
        replica.filling.lock().finish();
        assert_eq!(may_lack(), [MayLack::AnyKey; 2]);

        replica.filling.lock().gain(&slots(&[1, 2]));
        replica.filling.lock().record_copy(source, &slots(&[2, 3]));
        assert_eq!(may_lack(), [MayLack::AnyKey, MayLack::Nothing]);
        assert_eq!(replica.filling.lock().unfilled, slots(&[1]));

        replica.filling.lock().gain(&slots(&[4]));
        assert_eq!(may_lack(), [MayLack::Nothing; 2]);
    }

    #[test]
    fn sessions_prove_only_what_is_confirmed_once_keys_are_evicted() {
        let (replica, peer) = (engine_within(1, 1_000_000, 1_000_000), ActorId::new(2));
        let [met, repaired] = [1, 2].map(Hlc::from_bits);
        replica
            .progress()
            .owners()
            .confirmations
            .track(&[OwnerView { actor: peer, is_connected: true }], met);
        replica.progress().handle_repaired(peer, repaired);
        assert_eq!((replica.progress().needs_repair(peer), replica.confirmed_for(peer)), (false, Hlc::MAX));
        replica.store.note_evictions();
        replica.clock.observe(Hlc::from_bits(3)).expect("it is in the past");
        replica.request_repairs();
        assert_eq!((replica.progress().needs_repair(peer), replica.confirmed_for(peer)), (true, repaired));
    }

    #[test]
    fn watermark_of_a_lone_node_confirms_nothing_for_a_later_owner() {
        let (replica, clock) = (engine_within(1, 1_000_000, 1_000_000), Hlc::from_parts(1_000_000, 0));
        assert_eq!(replica.progress().watermarks().advance(Instant::now(), clock), clock);
        replica.track_owners(|_| true);
        replica.progress().watermarks().met(&name(2), ActorId::new(2), clock);
        replica.track_owners(|_| true);
        assert_eq!(replica.store.floor_time(), Hlc::ZERO);
    }
}
