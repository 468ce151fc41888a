//! Serving at `One` without having caught up.
//!
//! Catching up requires admission and enough former owners, and failures can prevent both for a long time. A
//! node is *filled* once it has fetched the data from every holder of its slots that is not down. It then
//! serves those slots, but does not count towards quorums.

use rumour_crdt::Hlc;
use tokio::time::Instant;

use super::ClusterConfig;
use super::blocker::DOWN_REPORT_DELAY;
use crate::cluster::placement::Share;

impl ClusterConfig {
    /// Checks whether this node is filled. Call it only once the node has tried to reach all peers. Returns whether it serves more slots now.
    pub(crate) fn fill(&mut self, given: impl Fn(u64) -> Hlc, now: Instant) -> bool {
        if self.has_caught_up() || self.configuration().is_none() {
            return false;
        }
        let holds = self.slot_state().holds;
        let is_news = self.filled.as_ref().is_none_or(|filled| !(&holds & &!filled).is_empty()) && {
            let is_done = |member: &Share| {
                self.is_dead(member)
                    || self.is_down_for(member, now, DOWN_REPORT_DELAY)
                    || self.has_fetched_from(member.incarnation, &given)
            };
            self.other_holders().iter().all(is_done)
        };
        if is_news {
            self.filled = Some(holds);
        }
        is_news
    }

    /// Stops counting the slots that this node no longer holds as filled. It drops their keys, and must fetch them
    /// again if the slots return.
    pub(super) fn unfill_given_up(&mut self) {
        let holds = self.slot_state().holds;
        self.filled = self.filled.take().map(|filled| &filled & &holds);
    }

    /// The other owners and former owners of the slots that this node is to fill.
    pub(super) fn other_holders(&self) -> Vec<Share> {
        let Some(owners) = &self.owners else { return Vec::new() };
        let members = owners.configuration().members();
        let former = owners.former_members();
        let mine = owners.slots_of(self.place_of(self.me.incarnation));
        let shares_slots = |member: &&Share| {
            let theirs = &owners.slots_of(member.incarnation) | &owners.former_slots_of(member.incarnation);
            member.incarnation != self.me.incarnation
                && !(owners.is_partial() && (&mine & &theirs).is_empty())
        };
        let mut holders = Vec::from_iter(members.iter().chain(former).filter(shares_slots).cloned());
        holders.sort_unstable();
        holders.dedup();
        holders
    }
}
