//! Suspends slots whose move cannot finish without unreachable nodes, and resumes them.
//!
//! An *amendment* keeps the members and adds slots and missing nodes to the suspension. Missing nodes are excused in those slots, so the move
//! finishes and the next configuration can follow. A missing node that returns *drains*: it writes what it holds of the slots to a quorum.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::{ClusterConfig, Notice, names_of};
use crate::base::consistency::Consistency;
use crate::cluster::placement::{Configuration, Owners, RingEpoch, Share, Suspension};
use crate::cluster::slot_set::SlotSet;

/// The slots that cannot finish moving, and the unreachable nodes that they need.
pub(super) struct Stuck {
    pub(super) slots: SlotSet,
    pub(super) on: BTreeSet<Share>,
    /// The former owners, not known to be dead, of slots that have no connected owner. Their foreign copies
    /// may be the only ones.
    keepers: BTreeSet<Share>,
}

/// The state of one member or former member in a move.
#[derive(Clone, Copy)]
pub(super) struct Holder {
    pub(super) is_dead: bool,
    is_missing: bool,
    /// Whether the node has been down for the caller's time limit, but is not known to be dead.
    pub(super) is_gone: bool,
    pub(super) is_present: bool,
    pub(super) has_caught_up: bool,
    /// Whether the node had caught up with the previous configuration.
    pub(super) was_complete: bool,
    pub(super) has_released: bool,
}

/// The state of a move of slots: one entry per member and former member, in configuration order.
pub(super) struct Move<'a> {
    pub(super) owners: &'a Owners,
    pub(super) now: Vec<Holder>,
    pub(super) before: Vec<Holder>,
}

impl Move<'_> {
    pub(super) fn owners_of(&self, slot: u16) -> impl ExactSizeIterator<Item = (usize, Holder)> + Clone {
        self.owners.now(slot).iter().map(|at| (usize::from(*at), self.now[usize::from(*at)]))
    }

    pub(super) fn former_owners_of(
        &self,
        slot: u16,
    ) -> impl ExactSizeIterator<Item = (usize, Holder)> + Clone {
        self.owners.before(slot).iter().map(|at| (usize::from(*at), self.before[usize::from(*at)]))
    }

    /// Whether a slot need not wait for a holder. A missing node is still needed in the slots that are not suspended.
    pub(super) fn is_excused(&self, holder: Holder, slot: u16) -> bool {
        holder.is_dead || holder.is_missing && self.owners.configuration().is_suspended(slot)
    }

    /// Returns whether the former owners that pass `test` intersect every quorum of former owners.
    pub(super) fn are_enough(&self, slot: u16, test: impl Fn(usize, Holder) -> bool) -> bool {
        let former = self.former_owners_of(slot);
        intersect_every_quorum(former.clone().filter(|(at, one)| test(*at, *one)).count(), former.len())
    }

    /// Returns whether the surviving former owners may lack a write that a quorum acknowledged.
    pub(super) fn may_have_lost(&self, slot: u16) -> bool {
        let former = self.former_owners_of(slot).map(|(_, former)| former);
        let dead = former.clone().filter(|former| former.is_dead).count();
        // If no live former owner had caught up, writes may exist only on even earlier owners. Those are no
        // longer contacted, unless they have to drain.
        let is_incomplete = !former.clone().any(|former| !former.is_dead && former.was_complete)
            && (dead > 0 || self.owners.is_partial() && !self.owners.configuration().is_suspended(slot));
        is_incomplete || dead >= Consistency::Quorum.needed(former.len())
    }

    /// Returns whether a slot is waiting for former owners that are gone, and whether it is waiting for
    /// owners that are gone.
    fn waits_for_lost_owners(&self, slot: u16) -> (bool, bool) {
        let can_act = |holder: Holder| !holder.is_dead && !holder.is_gone;
        let lacks_supply = self.owners_of(slot).any(|(_, owner)| can_act(owner) && !owner.has_caught_up)
            && !self.are_enough(slot, |_, former| can_act(former) && former.was_complete);
        let may_be_read = !self.are_enough(slot, |_, former| {
            can_act(former) || former.has_released || self.is_excused(former, slot)
        });
        let ready = self.owners_of(slot).filter(|(_, owner)| can_act(*owner) || owner.has_caught_up).count();
        let cannot_release = ready < Consistency::Quorum.needed(self.owners_of(slot).len())
            && self.former_owners_of(slot).any(|(_, former)| can_act(former) && !former.has_released);
        (lacks_supply || may_be_read, lacks_supply || cannot_release)
    }
}

pub(super) fn intersect_every_quorum(some: usize, of: usize) -> bool {
    some + Consistency::Quorum.needed(of) > of
}

impl ClusterConfig {
    /// Returns the state of the latest move. `is_gone` selects the nodes that are not expected to return.
    pub(super) fn latest_move(&self, is_gone: impl Fn(&Share) -> bool) -> Option<Move<'_>> {
        let owners = self.owners.as_deref()?;
        let present = self.present();
        let holder = |member: &Share| {
            let stands = self.stands(member.incarnation);
            let is_dead = self.is_dead(member);
            Holder {
                is_dead,
                is_missing: self.is_missing(member.incarnation),
                is_gone: !is_dead && is_gone(member),
                is_present: present.contains(&member.incarnation),
                has_caught_up: stands.caught_up >= Some(owners.placed()),
                was_complete: stands.caught_up >= owners.former_epoch(),
                has_released: stands.released >= Some(owners.placed()),
            }
        };
        let now = owners.configuration().members().iter().map(holder).collect();
        Some(Move { owners, now, before: owners.former_members().iter().map(holder).collect() })
    }

    /// Returns the slots that are waiting for nodes that have been down for `patience`, if any.
    pub(super) fn stuck(&self, now: Instant, patience: Duration) -> Option<Stuck> {
        let state = self.latest_move(|member| self.is_down_for(member, now, patience))?;
        if !state.now.iter().chain(&state.before).any(|holder| holder.is_gone) {
            return None;
        }
        let members = state.owners.configuration().members();
        let former = state.owners.former_members();
        let mut on = BTreeSet::new();
        let mut keepers = BTreeSet::new();
        let slots = state.owners.select(|slot| {
            let (on_former, on_owners) = state.waits_for_lost_owners(slot);
            let is_needed =
                |(_, holder): &(usize, Holder)| holder.is_gone && !state.is_excused(*holder, slot);
            let owners = state.owners_of(slot).filter(|one| on_owners && is_needed(one));
            let formers = state.former_owners_of(slot).filter(|one| on_former && is_needed(one));
            let mut needed =
                owners.map(|(at, _)| &members[at]).chain(formers.map(|(at, _)| &former[at])).peekable();
            if needed.peek().is_none() {
                return false;
            }
            on.extend(needed);
            if !state.owners_of(slot).any(|(_, owner)| owner.is_present) {
                let alive = state.former_owners_of(slot).filter(|(_, holder)| !holder.is_dead);
                keepers.extend(alive.map(|(at, _)| &former[at]));
            }
            true
        });
        let owned = |nodes: BTreeSet<&Share>| nodes.into_iter().cloned().collect();
        (!on.is_empty()).then(|| Stuck { slots, on: owned(on), keepers: owned(keepers) })
    }

    /// Returns the amendment that lets the latest move finish, once the nodes that it waits for have been
    /// down long enough.
    pub(super) fn amendment(&self, base: &Configuration, now: Instant) -> Option<Configuration> {
        let Stuck { mut slots, on: mut missing, keepers } = self.stuck(now, self.settings.rebalance_after)?;
        missing.extend(keepers);
        if let Some(before) = base.suspension() {
            slots = &slots | &before.slots;
            missing.extend(before.missing.iter().cloned());
        }
        // Use the longest `accept_loss_after`, or none if any node has none, because such a node does not
        // fence itself.
        let known = self.known_nodes().filter_map(|node| self.announced.get(&node.incarnation).copied());
        let waits = known.chain(base.suspension().map(|before| before.accept_loss_after));
        let accept_loss_after = waits.collect::<Option<Vec<_>>>().and_then(|waits| waits.into_iter().max());
        let missing = missing.into_iter().collect();
        Some(base.amended(Suspension { slots, missing, accept_loss_after, is_lost: false }))
    }

    /// Returns the amendment that gives up on the missing nodes, once none of them can drain any more or the
    /// timeout has passed.
    pub(super) fn loss(&self, base: &Configuration, now: Instant) -> Option<Configuration> {
        let suspension = base.suspension()?;
        let is_due = self.undrained().all(|node| self.is_dead(node))
            || self.loss_due().is_some_and(|(due, _)| now >= due);
        is_due.then(|| base.amended(Suspension { is_lost: true, ..suspension.clone() }))
    }

    /// Returns when the loss will be accepted, as an instant and as wall clock time.
    pub(super) fn loss_due(&self) -> Option<(Instant, u64)> {
        let (since, since_ms) = self.loss_timer?;
        let wait = self.suspension()?.accept_loss_after?;
        Some((since.checked_add(wait)?, since_ms.saturating_add(u64::try_from(wait.as_millis()).ok()?)))
    }

    /// Starts the timeout of a suspension. It does not run while a missing member is in maintenance.
    pub(super) fn note_loss_timer(&mut self, now: Instant, now_ms: u64) {
        let Some(known) = self.configuration().filter(|known| known.suspension().is_some()) else { return };
        let is_kept = |node: &Share| {
            known.names(node.incarnation) && self.maintenance.until_ms(&node.node, now_ms).is_some()
        };
        self.loss_timer = self.loss_timer.or(Some((now, now_ms))).filter(|_| !self.undrained().any(is_kept));
        self.suspended_since_ms.get_or_insert(now_ms);
    }

    /// Whether the next configuration may clear the suspension.
    pub(super) fn is_suspension_over(&self) -> bool {
        self.suspension().is_some_and(|suspension| suspension.is_lost || self.undrained().next().is_none())
    }

    /// The missing nodes that have not drained under the latest configuration.
    pub(crate) fn undrained(&self) -> impl Iterator<Item = &Share> {
        let missing = self.suspension().into_iter().flat_map(|suspension| &suspension.missing);
        missing.filter(|node| !self.drained.contains(&node.incarnation))
    }

    /// Returns the configuration's epoch and the slots that this node has to drain under it, if any.
    pub(crate) fn pending_drain(&self) -> Option<(RingEpoch, &SlotSet)> {
        let is_due = self.undrained().any(|node| node.incarnation == self.me.incarnation);
        let known = self.configuration().filter(|_| is_due)?;
        Some((known.epoch(), &known.suspension()?.slots))
    }

    /// Returns the other connected members, if they form a majority together with this node.
    pub(crate) fn connected_majority(&self) -> Option<BTreeSet<u64>> {
        let mut present = self.present();
        let known = self.configuration().filter(|known| known.is_majority(&present))?;
        present.retain(|node| known.names(*node) && *node != self.me.incarnation);
        Some(present)
    }

    /// Records that a node has drained under `epoch`. Earlier epochs are ignored, because slots may since
    /// have been suspended or moved to that node.
    pub(crate) fn note_drained(&mut self, incarnation: u64, epoch: RingEpoch) {
        if self.configuration().map(Configuration::epoch) == Some(epoch) && self.is_missing(incarnation) {
            self.drained.insert(incarnation);
        }
    }

    pub(crate) fn suspension(&self) -> Option<&Suspension> {
        self.configuration()?.suspension()
    }

    pub(super) fn is_missing(&self, incarnation: u64) -> bool {
        self.suspension().is_some_and(|suspension| suspension.is_missing(incarnation))
    }

    /// Reports how a new configuration has changed the suspension. Call it before the previous drains are forgotten.
    pub(super) fn follow_suspension(&mut self, before: Option<&Suspension>) {
        let Some(suspension) = self.suspension().cloned() else {
            self.suspended_since_ms = None;
            self.loss_timer = None;
            self.notices.extend(before.map(|before| Notice::Resumed { slots: before.slots.len() }));
            return;
        };
        let nodes = names_of(self.undrained());
        if before.is_none_or(|before| !before.covers(&suspension) || before.is_lost && !suspension.is_lost) {
            self.suspended_since_ms = None;
            self.loss_timer = None;
            self.notices.push(Notice::Suspended { slots: suspension.slots.len(), missing: nodes.clone() });
        }
        if suspension.is_lost && before != Some(&suspension) {
            self.notices.push(Notice::Lost { slots: suspension.slots, nodes });
        }
    }
}
