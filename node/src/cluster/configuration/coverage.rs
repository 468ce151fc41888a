//! Counts the reachable copies of each slot.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ClusterConfig;
use crate::cluster::placement::{Owners, Share};
use crate::cluster::slot::SLOTS;

/// Slot counts by the number of complete copies that one node can reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Coverage {
    /// The number of slots with all their copies.
    pub complete: u64,
    /// The number of slots with some, but not all, of their copies.
    pub short: u64,
    /// The number of slots with no copy.
    pub ownerless: u64,
    /// The fewest copies that any slot has.
    pub copies_min: u64,
    /// Whether a reachable member is still catching up.
    pub moving: bool,
}

impl Coverage {
    /// The coverage reported by a node that knows of no cluster.
    pub const UNKNOWN: Self =
        Self { complete: 0, short: 0, ownerless: SLOTS as u64, copies_min: 0, moving: false };
}

/// A snapshot from which [`Coverage`] is computed without holding a lock.
pub(crate) struct Holders {
    owners: Arc<Owners>,
    /// For each member, whether it is reachable and has all its slots.
    now: Vec<bool>,
    /// For each former member, whether it is reachable and still has its former slots.
    before: Vec<bool>,
    moving: bool,
}

impl ClusterConfig {
    /// Returns which nodes hold their slots, or `None` while no cluster is known. `is_up` returns whether an
    /// incarnation is reachable.
    pub(crate) fn holders(&self, is_up: impl Fn(u64) -> bool) -> Option<Holders> {
        let owners = self.owners.clone()?;
        let members = owners.configuration().members();
        let epoch = Some(owners.placed());
        let is_filled = |member: &Share| self.stands(member.incarnation).caught_up >= epoch;
        let still_holds = |member: &Share| {
            let stands = self.stands(member.incarnation);
            is_up(member.incarnation) && stands.caught_up >= owners.former_epoch() && stands.released < epoch
        };
        Some(Holders {
            now: members.iter().map(|member| is_up(member.incarnation) && is_filled(member)).collect(),
            before: owners.former_members().iter().map(still_holds).collect(),
            moving: members.iter().any(|member| is_up(member.incarnation) && !is_filled(member)),
            owners,
        })
    }
}

impl Holders {
    pub(crate) fn coverage(&self) -> Coverage {
        let mut coverage =
            Coverage { complete: 0, short: 0, ownerless: 0, copies_min: u64::MAX, moving: self.moving };
        let owners = &self.owners;
        let mut copies = Vec::new();
        let alike = (SLOTS / owners.slots().count()) as u64;
        for slot in owners.slots() {
            copies.clear();
            for (indices, members, hold) in [
                (owners.now(slot), owners.configuration().members(), &self.now),
                (owners.before(slot), owners.former_members(), &self.before),
            ] {
                let holding = indices.iter().map(|at| usize::from(*at)).filter(|at| hold[*at]);
                copies.extend(holding.map(|at| members[at].incarnation));
            }
            copies.sort_unstable();
            copies.dedup();
            let wanted = owners.now(slot).len();
            *match copies.len() {
                0 => &mut coverage.ownerless,
                some if some < wanted => &mut coverage.short,
                _ => &mut coverage.complete,
            } += alike;
            coverage.copies_min = coverage.copies_min.min(copies.len().min(wanted) as u64);
        }
        coverage
    }
}
