//! Whether a member holds what was acknowledged before the latest configuration, and when the owners of before are done.
//!
//! Of each slot there are the *owners*, by the latest configuration, and the *former owners*, by the one before. A member has *caught up* with
//! a configuration once it holds of each of its slots whatever a quorum acknowledged before: it was given all that these held, each at a
//! time when that one knew the configuration already, and so acknowledged nothing more under an earlier one without saying so:
//!
//! - as many of the slot's former owners as every quorum of those has one of, itself included if it is one, all of which had caught up with
//!   the configuration before;
//! - or else everybody who is not dead for certain, member now or before, whatever they hold: so the survivors of a recovery go on, and
//!   those that have changed faster than anybody could catch up.
//!
//! Former owners keep what they have, go on taking writes and answering reads until the owners have caught up. Then they *move on*: they go by
//! the latest configuration alone, and say so. `tally` has what that means for quorums.

use std::collections::BTreeMap;

use rumour_crdt::Hlc;
use serde::{Deserialize, Serialize};

use super::ClusterConfig;
use crate::cluster::placement::{Configuration, Lineage, Owners, Replicas, RingEpoch, Share};
use crate::consistency::Consistency;

/// Where a node stands with the configurations of its cluster: it says so with whatever others count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ConfigProgress {
    /// The latest that it knows, and of which cluster.
    pub(crate) known: Option<(Lineage, RingEpoch)>,
    /// The latest that it has caught up with, if it was a member then.
    pub(crate) caught_up: Option<RingEpoch>,
    /// The latest that it goes by alone: it does not answer for what it owned before that one any more.
    pub(crate) moved_on: Option<RingEpoch>,
}

/// How far this node and the others have come.
#[derive(Debug, Default)]
pub(super) struct ProgressTable {
    pub(super) caught_up: Option<RingEpoch>,
    pub(super) moved_on: Option<RingEpoch>,
    others: BTreeMap<u64, Told>,
}

#[derive(Debug, Default)]
struct Told {
    known: Option<RingEpoch>,
    caught_up: Option<RingEpoch>,
    moved_on: Option<RingEpoch>,
    /// Its clock when it first said that it knows the configuration `known`.
    since: Hlc,
    /// Under which configuration it was last shown all that this node held.
    shown: Option<RingEpoch>,
}

impl ProgressTable {
    /// An incarnation said where it stands when its clock read this; gives whether that is news. Messages may overtake each other.
    fn hear(&mut self, incarnation: u64, known: RingEpoch, progress: ConfigProgress, clock: Hlc) -> bool {
        let told = self.others.entry(incarnation).or_default();
        let before = (told.known, told.caught_up, told.moved_on);
        if Some(known) > told.known {
            (told.known, told.since) = (Some(known), clock);
        }
        told.caught_up = told.caught_up.max(progress.caught_up);
        told.moved_on = told.moved_on.max(progress.moved_on);
        (told.known, told.caught_up, told.moved_on) != before
    }

    /// Only members are remembered, and those of the configuration before.
    pub(super) fn retain(&mut self, configuration: &Configuration) {
        let former = configuration.former().map(|former| &former.members[..]).unwrap_or_default();
        let was_member = |incarnation: u64| former.iter().any(|member| member.incarnation == incarnation);
        self.others.retain(|incarnation, _| configuration.names(*incarnation) || was_member(*incarnation));
    }

    /// This node goes over to another cluster.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Where an incarnation stood when it was last heard of.
    pub(super) fn stands(&self, incarnation: u64) -> Stands {
        let told = self.others.get(&incarnation);
        told.map(|told| Stands { known: told.known, caught_up: told.caught_up, moved_on: told.moved_on })
            .unwrap_or_default()
    }
}

/// How far a node has come in this cluster.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Stands {
    pub(super) known: Option<RingEpoch>,
    pub(super) caught_up: Option<RingEpoch>,
    pub(super) moved_on: Option<RingEpoch>,
}

impl Stands {
    /// The later of what was said at two times.
    pub(super) fn max(self, other: Self) -> Self {
        Self {
            known: self.known.max(other.known),
            caught_up: self.caught_up.max(other.caught_up),
            moved_on: self.moved_on.max(other.moved_on),
        }
    }
}

impl ClusterConfig {
    /// Where this node stands.
    pub(crate) fn progress(&self) -> ConfigProgress {
        let known = self.configuration().map(|known| (known.lineage(), known.epoch()));
        ConfigProgress { known, caught_up: self.progress.caught_up, moved_on: self.progress.moved_on }
    }

    /// Where an incarnation stands, this one included, as far as is known here.
    pub(super) fn stands(&self, incarnation: u64) -> Stands {
        match incarnation == self.me.incarnation {
            true => Stands {
                known: self.configuration().map(Configuration::epoch),
                caught_up: self.progress.caught_up,
                moved_on: self.progress.moved_on,
            },
            false => self.progress.stands(incarnation),
        }
    }

    /// Whether this node has caught up with the latest configuration.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.configuration().is_some_and(|known| Some(known.epoch()) == self.progress.caught_up)
    }

    /// Whether it has caught up with this configuration or an earlier one since it was taken in.
    pub(crate) fn is_established(&self) -> bool {
        self.is_established
    }

    /// Whether an incarnation has, as far as this node knows.
    pub(crate) fn is_caught_up(&self, incarnation: u64) -> bool {
        let epoch = self.configuration().map(Configuration::epoch);
        epoch.is_some() && self.stands(incarnation).caught_up >= epoch
    }

    /// An incarnation said where it stands when its clock read this; gives whether that is news.
    pub(crate) fn reported(&mut self, incarnation: u64, progress: ConfigProgress, clock: Hlc) -> bool {
        let is_member = self.members_now_and_before().any(|member| member.incarnation == incarnation);
        match self.here(progress) {
            Some(known) if is_member => self.progress.hear(incarnation, known, progress, clock),
            _ => false,
        }
    }

    /// The latest configuration of this cluster that a node with such progress knows.
    pub(super) fn here(&self, progress: ConfigProgress) -> Option<RingEpoch> {
        let (lineage, known) = progress.known?;
        (self.configuration()?.lineage() == lineage).then_some(known)
    }

    /// The members of the latest configuration and those of the one before, some of them twice.
    pub(super) fn members_now_and_before(&self) -> impl Iterator<Item = &Share> {
        let members = self.configuration().map(Configuration::members).unwrap_or_default();
        let former = self.configuration().and_then(Configuration::former);
        members.iter().chain(former.into_iter().flat_map(|former| &former.members))
    }

    /// Looks whether this node has caught up; gives whether that is news. `given` says up to which time of its clock an
    /// incarnation was asked for all that it held.
    pub(crate) fn catch_up(&mut self, given: impl Fn(u64) -> Hlc) -> bool {
        let Some(owners) = self.owners.clone() else { return false };
        let epoch = owners.configuration().epoch();
        if self.progress.caught_up == Some(epoch) || !owners.configuration().names(self.me.incarnation) {
            return false;
        }
        let has = self.was_given_enough(&owners, &given)
            || self.members_now_and_before().all(|member| {
                member.incarnation == self.me.incarnation
                    || self.is_dead(member)
                    || self.has_given(member.incarnation, &given)
            });
        if has {
            self.progress.caught_up = Some(epoch);
            self.is_established = true;
        }
        has
    }

    /// Whether an incarnation is dead for certain: another start of this node's own name is as well.
    pub(super) fn is_dead(&self, member: &Share) -> bool {
        let is_past_self = member.node == self.me.node && member.incarnation != self.me.incarnation;
        is_past_self || self.ended.contains(member.incarnation)
    }

    /// The members that are.
    pub(crate) fn dead_members(&self) -> std::collections::BTreeSet<u64> {
        let members = self.configuration().map(Configuration::members).unwrap_or_default();
        members.iter().filter(|member| self.is_dead(member)).map(|member| member.incarnation).collect()
    }

    /// Whether all owners of some slot are.
    pub(crate) fn has_lost_slots(&self) -> bool {
        let Some(owners) = &self.owners else { return false };
        let dead: Vec<bool> = owners.configuration().members().iter().map(|one| self.is_dead(one)).collect();
        owners.slots().any(|slot| owners.now(slot).iter().all(|owner| dead[usize::from(*owner)]))
    }

    /// Whether a peer is, be it a member or not.
    pub(crate) fn has_ended(&self, incarnation: u64) -> bool {
        self.ended.contains(incarnation)
    }

    /// Whether an incarnation gave all that it held at a time when it knew the latest configuration.
    fn has_given(&self, incarnation: u64, given: impl Fn(u64) -> Hlc) -> bool {
        let epoch = self.configuration().map(Configuration::epoch);
        let told = self.progress.others.get(&incarnation);
        told.is_some_and(|told| told.known >= epoch && given(incarnation) > told.since)
    }

    fn was_given_enough(&self, owners: &Owners, given: impl Fn(u64) -> Hlc) -> bool {
        let former_epoch = owners.former_epoch();
        // All that it held, which was all that was acknowledged before its time.
        let gave = |member: &Share| {
            let had_caught_up = self.stands(member.incarnation).caught_up >= former_epoch;
            let is_me = member.incarnation == self.me.incarnation;
            had_caught_up && (is_me || self.has_given(member.incarnation, &given))
        };
        let gave: Vec<bool> = owners.former_members().iter().map(gave).collect();
        let mine = owners.slots_of(self.me.incarnation);
        owners.slots().filter(|slot| mine.contains(*slot)).all(|slot| {
            let former = owners.before(slot);
            let gave = former.iter().filter(|owner| gave[usize::from(**owner)]).count();
            // Every quorum of them has one of so many.
            gave + Consistency::Quorum.needed(former.len()) > former.len()
        })
    }

    /// Those that are here, that this node may catch up from, and was not given everything by yet: former owners of its slots first, then all others.
    pub(crate) fn to_catch_up_from(&self, given: impl Fn(u64) -> Hlc) -> Vec<Share> {
        let Some(owners) = &self.owners else { return Vec::new() };
        let epoch = owners.configuration().epoch();
        if self.has_caught_up() || !owners.configuration().names(self.me.incarnation) {
            return Vec::new();
        }
        let mine = owners.slots_of(self.me.incarnation);
        let mut shared = vec![false; owners.former_members().len()];
        for slot in owners.slots().filter(|slot| mine.contains(*slot)) {
            owners.before(slot).iter().for_each(|owner| shared[usize::from(*owner)] = true);
        }
        let present = self.present();
        let is_pending = |member: &&Share| {
            member.incarnation != self.me.incarnation
                && present.contains(&member.incarnation)
                && self.stands(member.incarnation).known >= Some(epoch)
                && !self.has_given(member.incarnation, &given)
        };
        let former = owners.former_members().iter().zip(shared).filter(|(_, shared)| *shared);
        let former: Vec<Share> = former.map(|(member, _)| member).filter(is_pending).cloned().collect();
        if !former.is_empty() {
            return former;
        }
        let mut others: Vec<Share> = self.members_now_and_before().filter(is_pending).cloned().collect();
        others.sort_unstable();
        others.dedup();
        others
    }

    /// An incarnation was shown all that this node held when it knew this configuration already.
    pub(crate) fn showed(&mut self, incarnation: u64, epoch: RingEpoch) {
        if let Some(told) = self.progress.others.get_mut(&incarnation) {
            told.shown = told.shown.max(Some(epoch));
        }
    }

    /// Looks whether this node may go by the latest configuration alone; gives whether that is news. Else those are named that have to be
    /// shown first what it holds and does not own any more.
    pub(crate) fn move_on(&mut self) -> Result<bool, Vec<Share>> {
        let Some(owners) = self.owners.clone() else { return Ok(false) };
        let epoch = Some(owners.configuration().epoch());
        if self.progress.moved_on == epoch {
            return Ok(false);
        }
        let (mine, former) =
            (owners.slots_of(self.me.incarnation), owners.former_slots_of(self.me.incarnation));
        let (members, present) = (owners.configuration().members(), self.present());
        let has_caught_up: Vec<bool> =
            members.iter().map(|member| self.stands(member.incarnation).caught_up >= epoch).collect();
        let mut to_show = vec![false; members.len()];
        for slot in owners.slots().filter(|slot| former.contains(*slot)) {
            let of_slot = owners.now(slot).iter().map(|owner| usize::from(*owner));
            let ready = of_slot.clone().filter(|owner| has_caught_up[*owner]).count();
            let awaited =
                |owner: usize| !has_caught_up[owner] && present.contains(&members[owner].incarnation);
            if ready < Consistency::Quorum.needed(of_slot.len()) || of_slot.clone().any(awaited) {
                return Ok(false);
            }
            if !mine.contains(slot) {
                of_slot.filter(|owner| has_caught_up[*owner]).for_each(|owner| to_show[owner] = true);
            }
        }
        let was_shown = |member: &Share| {
            self.progress.others.get(&member.incarnation).is_some_and(|told| told.shown >= epoch)
        };
        let to_show = members.iter().zip(to_show).filter(|(member, to_show)| {
            *to_show && present.contains(&member.incarnation) && !was_shown(member)
        });
        let to_show: Vec<Share> = to_show.map(|(member, _)| member.clone()).collect();
        if !to_show.is_empty() {
            return Err(to_show);
        }
        self.progress.moved_on = epoch;
        Ok(true)
    }

    /// Whether the members are ready for another change: what changes before is caught up with only by all together.
    pub(super) fn is_settled(&self, configuration: &Configuration) -> bool {
        let has_caught_up =
            |member: &Share| self.stands(member.incarnation).caught_up >= Some(configuration.epoch());
        let (members, present) = (configuration.members(), self.present());
        if configuration.replicas() != Replicas::All {
            // A slot may have any of them for its only owner that is left.
            let mut here = members.iter().filter(|member| present.contains(&member.incarnation));
            return here.all(has_caught_up)
                && self
                    .owners
                    .as_ref()
                    .is_some_and(|owners| self.may_forget_former_owners(owners, &present));
        }
        let caught_up = members.iter().filter(|member| has_caught_up(member));
        configuration.is_majority(&caught_up.map(|member| member.incarnation).collect())
    }
}
