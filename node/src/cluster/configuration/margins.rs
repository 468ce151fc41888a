//! Counts the failures that quorums and locks survive.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::ClusterConfig;
use crate::cluster::placement::{Owners, Share, VOTERS_LIMIT};

/// How many more nodes may fail at once, whichever they are. Nodes that own nothing are not counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Margins {
    /// The failures that quorum reads and writes of all keys survive, or `None` if some key has no quorum.
    pub quorums: Option<u64>,
    /// The failures that locks and strong keys survive, or `None` if they have no majority.
    pub locks: Option<u64>,
}

impl ClusterConfig {
    /// Returns the margins while the incarnations in `up` are reachable.
    pub(crate) fn margins(&self, up: &BTreeSet<u64>) -> Margins {
        let Some(owners) = &self.owners else { return Margins::default() };
        let are_up = owners.configuration().members().iter().map(|member| up.contains(&member.incarnation));
        let members = spare(are_up.clone());

        let slots = owners.examples().map(|slot| self.quorum_margin(owners, slot, up)).min().flatten();
        // A lease that can expire is renewed by a majority of all members.
        let quorums = if self.has_lease(u64::MAX) { slots } else { slots.min(members) };

        let locks = if let Some(group) = self.group() {
            group.sets().map(|voters| spare(voters.iter().map(|voter| up.contains(voter)))).min().flatten()
        } else {
            // At the first request, a majority of the members chooses voters among those that are up.
            let voters = spare(are_up.filter(|is_up| *is_up).take(VOTERS_LIMIT));
            voters.min(members).filter(|_| self.may_found_group().is_ok())
        };
        Margins { quorums, locks }
    }

    /// Applies the rules of [quorums](super::tally) to one slot.
    fn quorum_margin(&self, owners: &Owners, slot: u16, up: &BTreeSet<u64>) -> Option<u64> {
        if owners.configuration().is_suspended(slot) {
            return None;
        }
        let now = || owners.of_slot(slot);
        let before = || owners.former_of_slot(slot);
        let is_up = |member: &Share| up.contains(&member.incarnation);

        let reads = spare(now().map(|owner| is_up(owner) && self.counts(owner, slot)));
        if self.are_former_owners_done(owners, slot) {
            return reads;
        }
        let former_reads = spare(before().map(|owner| is_up(owner) && self.still_serves(owners, owner)));
        let writes = spare(now().map(is_up)).min(spare(before().map(is_up)));
        reads.max(former_reads).min(writes)
    }
}

/// Returns how many votes a majority can lose, or `None` if there is no majority.
fn spare(votes: impl Iterator<Item = bool> + Clone) -> Option<u64> {
    let majority = votes.clone().count() as u64 / 2 + 1;
    votes.map(u64::from).sum::<u64>().checked_sub(majority)
}
