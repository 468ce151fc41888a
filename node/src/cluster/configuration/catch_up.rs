//! Tracks whether a member has the writes acknowledged before the latest configuration, and when former
//! owners may stop serving.
//!
//! Each slot has *owners* under the latest configuration and *former owners* under the previous one. A member
//! has *caught up* with a configuration once it has, for each of its slots, every write that a quorum
//! acknowledged earlier. To catch up, it must receive all data from one of the sets below. Each sender must
//! already know the configuration, so that it cannot acknowledge further writes under an earlier one without
//! reporting the change:
//!
//! - enough former owners of the slot to intersect every quorum of them, counting the member itself if it is
//!   one, all of which had caught up with the previous configuration;
//! - or every owner and former owner of the slot that is not *excused*. A node is excused if it is known to
//!   be dead, or if it is missing and the slot is [suspended](super::suspension). If dead nodes may have had
//!   the only copies, a loss is reported.
//!
//! Former owners keep their data, accept writes and answer reads until the owners have caught up. Then they
//! *release* their former slots: they use only the latest configuration, and announce that. `tally` describes the consequences
//! for quorums.

use std::collections::BTreeMap;

use rumour_crdt::Hlc;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::suspension::{Holder, Move};
use super::{ClusterConfig, Notice, names_of};
use crate::base::consistency::Consistency;
use crate::base::lite::is_lite;
use crate::cluster::placement::{Configuration, GroupRecord, Lineage, RingEpoch, Share};
use crate::cluster::slot_set::SlotSet;

/// A node's progress through its cluster's configurations. It accompanies every response that counts towards
/// a quorum.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ConfigProgress {
    /// The latest configuration that the node knows, with its cluster's lineage.
    pub(crate) known: Option<(Lineage, RingEpoch)>,
    /// The latest configuration that the node has caught up with as a member.
    pub(crate) caught_up: Option<RingEpoch>,
    /// The latest configuration under which the node has released its former slots. It no longer serves slots that it owned only
    /// before that one.
    pub(crate) released: Option<RingEpoch>,
}

/// An owner's progress in the latest move of slots. The default describes an owner that has always held its
/// slots.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct OwnerProgress {
    /// Whether the owner had caught up with the previous configuration.
    pub(crate) was_complete: bool,
    /// The owner's clock when it reported catching up with the latest configuration, or `Hlc::MAX` until
    /// then.
    pub(crate) caught_up_at: Hlc,
    pub(crate) has_released: bool,
    /// A member's clock when it reported knowing the latest configuration, or `Hlc::MAX` until then. It has sent
    /// its earlier writes to the former owners.
    pub(crate) informed_at: Hlc,
}

/// The result of trying to release the former slots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SlotRelease {
    /// The node has already released its former slots, or cannot yet.
    NotNow,
    /// The node must first sync the slots that it gives up to these owners.
    ShowFirst(Vec<Share>),
    /// The node has released its former slots. If `keeps_copies` is set, it must keep the data it gives up as foreign copies,
    /// because it has yet to drain or some slot lacks a majority of caught-up owners.
    Done { keeps_copies: bool },
}

/// The catch-up progress of this node and the other members.
#[derive(Debug, Default)]
pub(super) struct ProgressTable {
    pub(super) caught_up: Option<RingEpoch>,
    pub(super) released: Option<RingEpoch>,
    /// The latest configuration whose former owners are known to be done. Cached because the check scans all
    /// slots and stays true once it holds.
    formers_done: Option<RingEpoch>,
    /// Only data that was read after this time has the [rerouted](super::rerouted) writes that this node counts for.
    pub(super) read_after: Hlc,
    others: BTreeMap<u64, ReportedProgress>,
}

#[derive(Debug, Default)]
struct ReportedProgress {
    stands: Stands,
    /// The peer's clock when it first reported knowing the configuration `known`.
    since: Hlc,
    /// The peer's clock when it first reported catching up with `caught_up`.
    caught_up_at: Hlc,
    /// The configuration under which this node last synced all its data to the peer.
    shown: Option<RingEpoch>,
}

impl ProgressTable {
    /// Records the progress that an incarnation reported at its time `clock`. Returns whether anything
    /// changed. Reports may arrive out of order.
    fn handle_report(
        &mut self,
        incarnation: u64,
        known: RingEpoch,
        progress: ConfigProgress,
        clock: Hlc,
    ) -> bool {
        let reported = self.others.entry(incarnation).or_default();
        let before = reported.stands;
        if Some(known) > reported.stands.known {
            reported.stands.known = Some(known);
            reported.since = clock;
        }
        if progress.caught_up > reported.stands.caught_up {
            reported.stands.caught_up = progress.caught_up;
            reported.caught_up_at = clock;
        }
        reported.stands.released = reported.stands.released.max(progress.released);
        reported.stands != before
    }

    /// Forgets all nodes except the members of this configuration and the previous one.
    pub(super) fn retain(&mut self, configuration: &Configuration) {
        let former = configuration.former().map_or_default(|former| &former.members[..]);
        let was_member = |incarnation: u64| former.iter().any(|member| member.incarnation == incarnation);
        self.others.retain(|incarnation, _| configuration.names(*incarnation) || was_member(*incarnation));
    }

    /// Resets the table when this node joins another cluster.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Returns the progress that an incarnation last reported.
    pub(super) fn stands(&self, incarnation: u64) -> Stands {
        self.others.get(&incarnation).map_or_default(|reported| reported.stands)
    }
}

/// A node's progress through the configurations of this cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Stands {
    pub(super) known: Option<RingEpoch>,
    pub(super) caught_up: Option<RingEpoch>,
    pub(super) released: Option<RingEpoch>,
}

impl Stands {
    /// Merges two reports, keeping the later epoch in each field.
    pub(super) fn max(self, other: Self) -> Self {
        Self {
            known: self.known.max(other.known),
            caught_up: self.caught_up.max(other.caught_up),
            released: self.released.max(other.released),
        }
    }
}

impl ClusterConfig {
    /// Returns this node's progress.
    pub(crate) fn progress(&self) -> ConfigProgress {
        let known = self.configuration().map(|known| (known.lineage(), known.epoch()));
        ConfigProgress { known, caught_up: self.progress.caught_up, released: self.progress.released }
    }

    /// Returns the last known progress of an incarnation, which may be this node.
    pub(super) fn stands(&self, incarnation: u64) -> Stands {
        if incarnation == self.me.incarnation {
            Stands {
                known: self.configuration().map(Configuration::epoch),
                caught_up: self.progress.caught_up,
                released: self.progress.released,
            }
        } else {
            self.progress.stands(incarnation)
        }
    }

    /// Whether this node has caught up with the latest configuration.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.configuration()
            .is_some_and(|known| self.is_lite() || Some(known.placed()) == self.progress.caught_up)
    }

    /// Returns whether this node has caught up with any configuration since it was admitted.
    pub(crate) fn is_established(&self) -> bool {
        self.is_established || self.is_lite() && self.has_caught_up()
    }

    /// Returns whether an incarnation is known to have caught up with the latest configuration.
    pub(crate) fn is_caught_up(&self, incarnation: u64) -> bool {
        let epoch = self.configuration().map(Configuration::placed);
        epoch.is_some() && self.stands(incarnation).caught_up >= epoch
    }

    /// Returns another incarnation's progress in the latest move of slots.
    pub(crate) fn progress_of(&self, incarnation: u64) -> OwnerProgress {
        let Some(owners) = self.owners.as_ref().filter(|_| !is_lite(incarnation)) else {
            return OwnerProgress::default();
        };
        let stands = self.stands(incarnation);
        let placed = Some(owners.placed());
        let reported = self.progress.others.get(&incarnation).filter(|_| stands.caught_up >= placed);
        let was_member = owners.former_members().iter().any(|member| member.incarnation == incarnation);
        let informed =
            self.progress.others.get(&incarnation).filter(|reported| reported.stands.known >= placed);
        let uninformed = if owners.configuration().names(incarnation) { Hlc::MAX } else { Hlc::ZERO };
        OwnerProgress {
            informed_at: informed.map_or(uninformed, |reported| reported.since),
            was_complete: was_member && stands.caught_up >= owners.former_epoch(),
            caught_up_at: reported.map_or(Hlc::MAX, |reported| reported.caught_up_at),
            has_released: stands.released >= placed,
        }
    }

    /// Records the progress that an incarnation reported at its time `clock`. Returns whether anything
    /// changed.
    pub(crate) fn reported(&mut self, incarnation: u64, progress: ConfigProgress, clock: Hlc) -> bool {
        let is_member = self.current_and_former_members().any(|member| member.incarnation == incarnation);
        match self.here(progress) {
            Some(known) if is_member => self.progress.handle_report(incarnation, known, progress, clock),
            _ => false,
        }
    }

    /// Returns the latest epoch known in `progress`, or `None` if it refers to another cluster.
    pub(super) fn here(&self, progress: ConfigProgress) -> Option<RingEpoch> {
        let (lineage, known) = progress.known?;
        (self.configuration()?.lineage() == lineage).then_some(known)
    }

    /// Returns the members of the latest and the previous configuration. Members of both appear twice.
    pub(super) fn current_and_former_members(&self) -> impl Iterator<Item = &Share> {
        let former = self.configuration().and_then(Configuration::former);
        self.members().iter().chain(former.into_iter().flat_map(|former| &former.members))
    }

    /// Returns the current and former members, the missing nodes of the suspension, and the voters of the
    /// lock group.
    pub(super) fn known_nodes(&self) -> impl Iterator<Item = &Share> {
        self.current_and_former_members()
            .chain(self.suspension().into_iter().flat_map(|suspension| &suspension.missing))
            .chain(self.group().into_iter().flat_map(GroupRecord::all_voters))
    }

    /// Checks whether this node has caught up, and returns `true` if it just did. `given` returns the time,
    /// on an incarnation's own clock, up to which this node has fetched all its data.
    pub(crate) fn catch_up(&mut self, given: impl Fn(u64) -> Hlc) -> bool {
        if self.has_caught_up() || !self.is_member() {
            return false;
        }
        let Some(state) = self.latest_move(|_| false) else { return false };
        let Some(lost) = self.supplied(&state, &given) else { return false };
        self.progress.caught_up = Some(state.owners.placed());
        self.report_loss(lost);
        self.is_established = true;
        self.is_ready_early = false;
        self.filled = None;
        true
    }

    /// Reports possible losses in slots where no owner caught up, since owners report a loss only when they
    /// catch up. Call it after a new configuration is agreed, before the owners are replaced.
    pub(super) fn report_unclaimed_loss(&mut self) {
        let Some(state) = self.latest_move(|_| false) else { return };
        let placed = Some(state.owners.placed());
        // Report only if this node has caught up. Otherwise it may not know the other nodes' progress.
        if self.configuration().map(Configuration::placed) != placed
            && self.progress.caught_up == placed
            && state.before.iter().any(|former| former.is_dead)
        {
            // This node may not have heard from a running owner yet, whose successors report what it lacks.
            let members = state.owners.configuration().members();
            let may_run = |at: usize| !self.is_dead(&members[at]) && !self.is_known_down(&members[at]);
            let is_unclaimed =
                |slot| !state.owners_of(slot).any(|(at, owner)| owner.has_caught_up || may_run(at));
            let lost = state.owners.select(|slot| is_unclaimed(slot) && state.may_have_lost(slot));
            self.report_loss(lost);
        }
    }

    fn report_loss(&mut self, slots: SlotSet) {
        let former = self.owners.iter().flat_map(|owners| owners.former_members());
        let nodes = names_of(former.filter(|member| self.is_dead(member)));
        self.notices.extend((!slots.is_empty()).then_some(Notice::Lost { slots, nodes }));
    }

    /// Returns whether an incarnation is known to be dead. This includes other incarnations of this node.
    pub(super) fn is_dead(&self, member: &Share) -> bool {
        let is_past_self = member.node == self.me.node && member.incarnation != self.me.incarnation;
        is_past_self || self.ended.contains(member.incarnation)
    }

    /// Returns the incarnations of the other members, each with whether it is known to be dead.
    pub(crate) fn other_members(&self) -> Vec<(u64, bool)> {
        let others = self.members().iter().filter(|member| member.node != self.me.node);
        others.map(|member| (member.incarnation, self.is_dead(member))).collect()
    }

    /// Returns the members that are known to be dead.
    pub(crate) fn dead_members(&self) -> std::collections::BTreeSet<u64> {
        let dead = self.members().iter().filter(|member| self.is_dead(member));
        dead.map(|member| member.incarnation).collect()
    }

    /// Returns whether all owners of some slot are known to be dead.
    pub(crate) fn has_lost_slots(&self) -> bool {
        let Some(owners) = &self.owners else { return false };
        let dead: Vec<bool> = owners.configuration().members().iter().map(|one| self.is_dead(one)).collect();
        owners.examples().any(|slot| owners.now(slot).iter().all(|owner| dead[usize::from(*owner)]))
    }

    /// Returns whether a peer is known to be dead, whether or not it is a member.
    pub(crate) fn has_ended(&self, incarnation: u64) -> bool {
        self.ended.contains(incarnation)
    }

    /// Returns whether this node fetched all of an incarnation's data after that incarnation learned the
    /// latest configuration.
    pub(super) fn has_fetched_from(&self, incarnation: u64, given: impl Fn(u64) -> Hlc) -> bool {
        let epoch = self.configuration().map(Configuration::epoch);
        let reported = self.progress.others.get(&incarnation);
        reported.is_some_and(|reported| {
            reported.stands.known >= epoch
                && given(incarnation) > reported.since.max(self.progress.read_after)
        })
    }

    /// Returns `None` until this node has received each of its slots from enough nodes. Then returns the
    /// slots that may have lost acknowledged writes.
    fn supplied(&self, state: &Move<'_>, given: impl Fn(u64) -> Hlc) -> Option<SlotSet> {
        let gave = |members: &[Share]| {
            let gave = |member: &Share| {
                member.incarnation == self.me.incarnation || self.has_fetched_from(member.incarnation, &given)
            };
            Vec::from_iter(members.iter().map(gave))
        };
        let known = state.owners.configuration();
        let mine = state.owners.slots_of(self.me.incarnation);
        let owner_gave = gave(known.members());
        let former_gave = gave(state.owners.former_members());
        let needs_all = |slot: u16| {
            mine.contains(slot)
                && !state.are_enough(slot, |at, former| former_gave[at] && former.was_complete)
        };
        let all_gave = |slot: u16| {
            state.owners_of(slot).all(|(at, owner)| owner_gave[at] || state.is_excused(owner, slot))
                && state
                    .former_owners_of(slot)
                    .all(|(at, former)| former_gave[at] || state.is_excused(former, slot))
        };
        let is_supplied = state.owners.examples().all(|slot| !needs_all(slot) || all_gave(slot));
        is_supplied.then(|| state.owners.select(|slot| needs_all(slot) && state.may_have_lost(slot)))
    }

    /// Returns the connected nodes whose data this node still has to fetch: former owners of its slots first,
    /// then the other owners.
    pub(crate) fn catch_up_sources(&self, given: impl Fn(u64) -> Hlc) -> Vec<Share> {
        let Some(owners) = self.owners.as_ref().filter(|_| !self.has_caught_up()) else { return Vec::new() };
        let epoch = Some(owners.configuration().epoch());
        let present = self.present();
        let mut pending = self.other_holders();
        pending.retain(|member| {
            present.contains(&member.incarnation)
                && self.stands(member.incarnation).known >= epoch
                && !self.has_fetched_from(member.incarnation, &given)
        });
        let mine = owners.slots_of(self.place_of(self.me.incarnation));
        let was_owner = |member: &Share| !(&mine & &owners.former_slots_of(member.incarnation)).is_empty();
        if pending.iter().any(was_owner) {
            pending.retain(was_owner);
        }
        pending
    }

    /// Records that this node synced all its data to an incarnation while it already knew the configuration
    /// `epoch`.
    pub(crate) fn showed(&mut self, incarnation: u64, epoch: RingEpoch) {
        if let Some(reported) = self.progress.others.get_mut(&incarnation) {
            reported.shown = reported.shown.max(Some(epoch));
        }
    }

    /// Releases the former slots, if this node is allowed to.
    pub(crate) fn release_slots(&mut self, now: Instant) -> SlotRelease {
        let placed = self.configuration().map(Configuration::placed);
        if self.progress.released == placed {
            return SlotRelease::NotNow;
        }
        let Some(state) = self.latest_move(|_| false) else { return SlotRelease::NotNow };
        let owners = state.owners;
        let me = self.me.incarnation;
        let mine = owners.slots_of(me);
        let former = owners.former_slots_of(me);
        // Do not wait for a pending drain here: it may need other owners, which only the next configuration
        // provides.
        let mut to_show = vec![false; state.now.len()];
        let mut keeps_copies = self.pending_drain().is_some();
        for slot in owners.examples().filter(|slot| former.contains(*slot)) {
            let behind = state.owners_of(slot).map(|(_, owner)| owner).filter(|owner| !owner.has_caught_up);
            let count = state.owners_of(slot).len();
            let has_majority = count - behind.clone().count() >= Consistency::Quorum.needed(count);
            let is_awaited =
                |owner: Holder| owner.is_present || !(has_majority || state.is_excused(owner, slot));
            if behind.clone().any(is_awaited) {
                return SlotRelease::NotNow;
            }
            if !mine.contains(slot) {
                keeps_copies |= !has_majority;
                state
                    .owners_of(slot)
                    .for_each(|(at, owner)| to_show[at] |= owner.has_caught_up && owner.is_present);
            }
        }
        let was_shown = |member: &Share| {
            self.progress.others.get(&member.incarnation).is_some_and(|reported| reported.shown >= placed)
        };
        let to_show = owners
            .configuration()
            .members()
            .iter()
            .zip(to_show)
            .filter(|(member, is_due)| *is_due && !was_shown(member));
        let to_show: Vec<Share> = to_show.map(|(member, _)| member.clone()).collect();
        if !to_show.is_empty() {
            return SlotRelease::ShowFirst(to_show);
        }
        if self.awaits_readmission() && !self.holds_up_next_configuration(now) {
            return SlotRelease::NotNow;
        }
        self.progress.released = placed;
        self.unfill_given_up();
        SlotRelease::Done { keeps_copies }
    }

    /// Returns whether this node was removed while it was cut off. Its slots are about to return to it, and it answers
    /// for them meanwhile, unless that holds up the next configuration.
    fn awaits_readmission(&self) -> bool {
        self.is_partial()
            && !self.is_member()
            && self.history.has_listed(&self.me)
            && !self.is_going(&self.me)
            && self.pending_drain().is_none()
    }

    /// Returns whether the members need this former owner's release, because too many others cannot give theirs. Links
    /// return one by one, so only an overdue absence counts.
    fn holds_up_next_configuration(&self, now: Instant) -> bool {
        let is_overdue = |node: &Share| self.is_down_for(node, now, self.settings.rebalance_after);
        let Some((state, since)) = self.latest_move(is_overdue).zip(self.majority_since) else {
            return false;
        };
        // A member that this node reaches may be cut off from the others.
        if now.saturating_duration_since(since) >= self.settings.rebalance_after {
            return true;
        }
        let is_member = |at: usize| self.members().contains(&state.owners.former_members()[at]);
        let will_release = |at, former: Holder| !former.is_gone && (is_member(at) || !former.is_present);
        !state.owners.examples().all(|slot| {
            state.are_enough(slot, |at, former| {
                former.has_released || state.is_excused(former, slot) || will_release(at, former)
            })
        })
    }

    /// Whether the members are ready for another change.
    pub(crate) fn is_settled(&self) -> bool {
        let Some(known) = self.configuration() else { return false };
        let has_caught_up =
            |member: &&Share| self.stands(member.incarnation).caught_up >= Some(known.placed());
        // Wait for every connected member, because any of them may be the only remaining owner of a slot.
        let present = self.present();
        let mut here = known.members().iter().filter(|member| present.contains(&member.incarnation));
        here.all(|member| has_caught_up(&member)) && self.progress.formers_done == Some(known.placed())
    }

    /// Checks whether the former owners are done, so that another configuration may follow. They are no
    /// longer contacted after that, so no slot may have a majority of former owners that could still answer a
    /// read behind a partition.
    pub(super) fn note_former_owners(&mut self) {
        let placed = self.configuration().map(Configuration::placed);
        let state = (self.progress.formers_done != placed).then(|| self.latest_move(|_| false));
        let Some(state) = state.flatten() else { return };
        let is_done =
            |slot| state.are_enough(slot, |_, former| former.has_released || state.is_excused(former, slot));
        if state.owners.examples().all(is_done) {
            self.progress.formers_done = placed;
        }
    }
}
