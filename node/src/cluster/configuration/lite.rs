//! Keeps [lite nodes](crate::base::lite) out of every decision about the membership.
//!
//! They are not among the peers that found a cluster, are admitted or take over from a stopping node. A lite node only
//! follows the members' configuration, and no node learns one from it. It enters another cluster only with its members,
//! or after them.

use rumour_transport::NodeId;

use super::cluster_state::Encounter;
use super::ended::End;
use super::{ClusterConfig, Declared, Peer};
use crate::base::lite::is_lite;
use crate::cluster::placement::{Configuration, Lineage, Share};

impl ClusterConfig {
    pub(crate) fn is_lite(&self) -> bool {
        is_lite(self.me.incarnation)
    }

    /// Returns whether a lite node of this name is connected and has sent its cluster state.
    pub(crate) fn has_lite_peer(&self, node: &NodeId) -> bool {
        self.lite_peers.contains_key(node)
    }

    /// Returns whether this is a lite node that is connected to no node with a member's name.
    pub(crate) fn is_stranded(&self) -> bool {
        self.is_lite() && !self.members().iter().any(|member| self.is_met(&member.node))
    }

    pub(super) fn meet_lite(&mut self, share: Share, theirs: Option<&Configuration>, declared: Declared) {
        // A member may have restarted as a lite node.
        for earlier in self.incarnations_of(&share.node) {
            self.end(earlier, End::Replaced);
        }
        // Two lite nodes of different clusters exchange nothing. They keep their connection, because one may be about
        // to follow the other.
        let lineages =
            self.configuration().zip(theirs).map(|(ours, theirs)| (ours.lineage(), theirs.lineage()));
        if self.is_lite() && lineages.is_some_and(|(ours, theirs)| ours != theirs) {
            self.lite_peers.remove(&share.node);
            return;
        }
        let peer = Peer { share, connected: true, may_elect: false, departs: false, declared };
        self.lite_peers.insert(peer.share.node.clone(), peer);
    }

    /// Records the progress of sync. `synced_ms` returns a wall clock time at which an incarnation was running.
    pub(crate) fn note_running_members(&mut self, synced_ms: impl Fn(u64) -> u64) {
        let earliest = self.members().iter().map(|member| synced_ms(member.incarnation)).min();
        self.all_running_at_ms = self.all_running_at_ms.max(earliest.unwrap_or(0));
    }

    /// Decides what a lite node does about `from`, a node of another cluster. A known name shows that members have
    /// restarted into that cluster, unless it was founded while they all ran. Silence shows nothing, because the members may be behind a partition.
    pub(super) fn encounter_as_lite(&self, ours: Lineage, theirs: &Configuration, from: &Share) -> Encounter {
        let members = self.members();
        let has_member_moved = theirs.lineage() < ours && members.contains(from);
        if has_member_moved || members.iter().all(|member| self.is_gone(&member.node)) {
            return Encounter::Join;
        }
        let has_known_name = theirs.members().iter().chain([from]).any(|node| self.history.knows(&node.node));
        if !has_known_name || theirs.lineage().founded_ms < self.all_running_at_ms {
            return Encounter::Reject;
        }
        // A member that still runs brings the restarted ones back into its own cluster.
        let has_live_member = self.live_peers().any(|peer| peer.node != from.node && members.contains(peer));
        if has_live_member { Encounter::Wait } else { Encounter::Join }
    }

    /// Returns whether a node has said goodbye or was forgotten, and has not been seen to start again.
    fn is_gone(&self, node: &NodeId) -> bool {
        let mut ends = self.incarnations_of(node).into_iter().map(|incarnation| self.ended.get(incarnation));
        ends.all(|end| matches!(end, Some(End::Stopped | End::Left | End::Forgotten)))
    }
}
