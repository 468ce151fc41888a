//! Counts responses to decide whether an operation has reached its quorum.
//!
//! While slots move, a slot has two sets of owners. A quorum **write** must be held by a majority of the
//! owners, and also by a majority of the former owners as long as a majority of those could still answer a
//! read. A quorum **read** must be answered by a majority of either set. An owner counts if it has caught up,
//! or if it also owned the slot before and had caught up then. A former owner counts until it releases the slot.
//!
//! Every read therefore sees every previously acknowledged write:
//!
//! - two majorities of the same set intersect;
//! - a write acknowledged under the previous configuration is held by a majority of the former owners;
//! - a majority of the owners that consists of former owners also intersects every majority of the former
//!   owners.
//!
//! The last point does not hold after a recovery, or when a slot has far fewer owners than before. Then only
//! owners that have caught up count.
//!
//! No quorum is reached in a suspended slot, or without a [lease](super::lease).

use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::catch_up::Stands;
use super::suspension::intersect_every_quorum;
use super::{ClusterConfig, ConfigProgress};
use crate::base::consistency::{Consistency, Tally};
use crate::cluster::placement::{Owners, RingEpoch, Share};

/// The number of earlier items with which [`ClusterConfig::distinct`] compares each item.
const COMPARED_LIMIT: usize = 16;

impl ClusterConfig {
    /// Returns whether the same responses give the same tally in two slots.
    pub(crate) fn are_alike(&self, one: u16, other: u16) -> bool {
        self.owners.as_ref().is_none_or(|owners| owners.are_alike(one, other))
    }

    /// Leaves out items that are equal to an earlier one in an [alike](Self::are_alike) slot, so that a batch
    /// needs one tally for each set of owners and not one for each key. Some duplicates may remain.
    pub(crate) fn distinct<T>(
        &self,
        items: impl Iterator<Item = (u16, T)>,
        are_equal: impl Fn(&T, &T) -> bool,
    ) -> Vec<(u16, T)> {
        let mut distinct: Vec<(u16, T)> = Vec::new();
        for (slot, item) in items {
            let mut earlier = distinct.iter().take(COMPARED_LIMIT);
            if !earlier.any(|(other, earlier)| self.are_alike(slot, *other) && are_equal(&item, earlier)) {
                distinct.push((slot, item));
            }
        }
        distinct
    }

    /// Returns the tally of a write that this node made in `slot`. `by` holds the incarnations that
    /// acknowledged it, each with its progress at that time.
    pub(crate) fn tally_write(
        &self,
        level: Consistency,
        slot: u16,
        by: &BTreeMap<u64, ConfigProgress>,
        steady_ms: u64,
    ) -> Tally {
        self.refusal(level, slot, steady_ms).unwrap_or_else(|| self.tally_copies(level, slot, by))
    }

    /// Returns a failing tally if the operation must not complete regardless of responses: the slot is
    /// suspended or this node has no lease.
    fn refusal(&self, level: Consistency, slot: u16, steady_ms: u64) -> Option<Tally> {
        let owners = self.owners.as_ref().filter(|_| level != Consistency::One)?;
        let count = owners.now(slot).len();
        (owners.configuration().is_suspended(slot) || !self.has_lease(steady_ms)).then(|| Tally {
            answered: 0,
            needed: level.needed(count),
            owners: count,
        })
    }

    /// Like [`tally_write`](Self::tally_write), for a write that no client waits for: it needs no lease and ignores a suspension.
    pub(crate) fn tally_copies(
        &self,
        level: Consistency,
        slot: u16,
        by: &BTreeMap<u64, ConfigProgress>,
    ) -> Tally {
        let Some(owners) = &self.owners else { return Tally::default() };
        let standing = |incarnation: u64| {
            if incarnation == self.me.incarnation {
                Some(self.stands(incarnation))
            } else {
                by.get(&incarnation).map(|progress| {
                    // Include the progress in the acknowledgement, because reports from a node that was not yet a
                    // member were ignored.
                    self.stands(incarnation).max(self.reported_standing(*progress).unwrap_or_default())
                })
            }
        };
        let epoch = owners.configuration().epoch();
        let now = Counted::of(owners.configuration().members(), owners.now(slot), standing);
        let before = Counted::of(owners.former_members(), owners.before(slot), standing);
        if now.knows_later_config(epoch) || before.knows_later_config(epoch) {
            return Tally { answered: 0, needed: level.needed(now.owners), owners: now.owners };
        }
        let tally = now.tally(level, |_, _| true);
        if !tally.is_reached() || level == Consistency::One || self.are_former_owners_done(owners, slot) {
            return tally;
        }
        let former = before.tally(Consistency::Quorum, |_, _| true);
        if former.is_reached() { tally } else { former }
    }

    /// Returns the tally of a read in `slot`. `by` holds the incarnations that responded, each with its
    /// progress at that time. This node counts only if `holds` is set, meaning that it still has everything
    /// it ever stored.
    pub(crate) fn tally_read(
        &self,
        level: Consistency,
        slot: u16,
        by: &BTreeMap<u64, ConfigProgress>,
        holds: bool,
        steady_ms: u64,
    ) -> Tally {
        let Some(owners) = &self.owners else { return Tally::default() };
        if let Some(refusal) = self.refusal(level, slot, steady_ms) {
            return refusal;
        }
        let standing = |incarnation: u64| {
            if incarnation == self.me.incarnation {
                holds.then(|| self.stands(incarnation))
            } else {
                // A response from another cluster does not count.
                by.get(&incarnation).and_then(|progress| self.reported_standing(*progress))
            }
        };
        let epoch = owners.configuration().epoch();
        let former_epoch = owners.former_epoch();
        let now = Counted::of(owners.configuration().members(), owners.now(slot), standing);
        let before = Counted::of(owners.former_members(), owners.before(slot), standing);
        // A responder knows a later configuration, under which other nodes count. This node will learn it
        // shortly.
        if now.knows_later_config(epoch) || before.knows_later_config(epoch) {
            return Tally { answered: 0, needed: level.needed(now.owners), owners: now.owners };
        }
        let tally = now
            .tally(Consistency::Quorum, |member, stands| self.counts_for_reads(owners, slot, member, stands));
        let former = before.tally(Consistency::Quorum, |_, stands| {
            stands.caught_up >= former_epoch && stands.released < Some(owners.placed())
        });
        let quorum =
            if !tally.is_reached() && before.owners > 0 && former.is_reached() { former } else { tally };
        match (level, now.tally(level, |_, _| true)) {
            (Consistency::One, _) => Tally { needed: 1, ..quorum },
            // One configuration can replace all owners, so responses from all of them are not enough without
            // a quorum that counts.
            (Consistency::All, all) if quorum.is_reached() || !all.is_reached() => all,
            _ => quorum,
        }
    }

    /// Returns whether a member is known to have every acknowledged write of a slot.
    pub(crate) fn counts(&self, member: &Share, slot: u16) -> bool {
        let stands = self.stands(member.incarnation);
        self.owners.as_ref().is_some_and(|owners| self.counts_for_reads(owners, slot, member, stands))
    }

    /// Returns whether an owner with the progress `stands` counts towards read quorums.
    fn counts_for_reads(&self, owners: &Owners, slot: u16, member: &Share, stands: Stands) -> bool {
        let epoch = owners.placed();
        let majority = Consistency::Quorum.needed(owners.now(slot).len());
        stands.caught_up >= Some(epoch)
            || owners.former_epoch().is_some_and(|former| {
                former.generation == epoch.generation
                    && intersect_every_quorum(majority, owners.before(slot).len())
                    && stands.caught_up >= Some(former)
                    && owners.former_of_slot(slot).any(|owner| owner.incarnation == member.incarnation)
            })
    }

    /// Returns whether so many of a slot's former owners have released it or are excused that no majority of
    /// them can answer a read.
    pub(super) fn are_former_owners_done(&self, owners: &Owners, slot: u16) -> bool {
        let is_done = |member: &Share| {
            self.is_dead(member)
                || self.stands(member.incarnation).released >= Some(owners.placed())
                || owners.configuration().is_suspended(slot) && self.is_missing(member.incarnation)
        };
        let former = owners.former_of_slot(slot);
        intersect_every_quorum(former.clone().filter(|owner| is_done(owner)).count(), former.len())
    }

    fn reported_standing(&self, progress: ConfigProgress) -> Option<Stands> {
        let known = self.here(progress)?;
        Some(Stands { known: Some(known), caught_up: progress.caught_up, released: progress.released })
    }
}

/// The owners of one slot that have answered.
struct Counted<'a> {
    owners: usize,
    answered: SmallVec<(&'a Share, Stands), 3>,
}

impl<'a> Counted<'a> {
    fn of(members: &'a [Share], owners: &[u8], standing: impl Fn(u64) -> Option<Stands>) -> Self {
        let members = owners.iter().map(|owner| &members[usize::from(*owner)]);
        let answered = members.filter_map(|member| Some((member, standing(member.incarnation)?))).collect();
        Self { owners: owners.len(), answered }
    }

    fn knows_later_config(&self, epoch: RingEpoch) -> bool {
        self.answered.iter().any(|(_, stands)| stands.known > Some(epoch))
    }

    fn tally(&self, level: Consistency, counts: impl Fn(&Share, Stands) -> bool) -> Tally {
        let answered = self.answered.iter().filter(|(member, stands)| counts(member, *stands)).count();
        Tally { answered, needed: level.needed(self.owners), owners: self.owners }
    }
}
