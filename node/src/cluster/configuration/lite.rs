//! Keeps [lite nodes](crate::base::lite) out of every decision about the membership.
//!
//! They are not among the peers that found a cluster, are admitted or take over from a stopping node. A lite node only
//! follows the members' configuration, and no node learns one from it.

use rumour_transport::NodeId;

use super::ended::End;
use super::{ClusterConfig, Declared, Peer};
use crate::base::lite::is_lite;
use crate::cluster::placement::Share;

impl ClusterConfig {
    pub(crate) fn is_lite(&self) -> bool {
        is_lite(self.me.incarnation)
    }

    /// Returns whether a lite node of this name is connected and has sent its standing.
    pub(crate) fn has_lite_peer(&self, node: &NodeId) -> bool {
        self.lite_peers.contains_key(node)
    }

    /// Returns whether this is a lite node that is connected to no node with a member's name.
    pub(crate) fn is_stranded(&self) -> bool {
        self.is_lite() && !self.members().iter().any(|member| self.is_met(&member.node))
    }

    pub(super) fn meet_lite(&mut self, share: Share, declared: Declared) {
        // A member may have restarted as a lite node.
        for earlier in self.incarnations_of(&share.node) {
            self.end(earlier, End::Replaced);
        }
        let peer = Peer { share, connected: true, may_elect: false, departs: false, declared };
        self.lite_peers.insert(peer.share.node.clone(), peer);
    }

    /// Returns whether this is a lite node that should follow `from` into another cluster, because no member of its
    /// own is left. It has no data that would be mixed with that cluster's.
    pub(super) fn has_outlived_members(&self, from: &Share) -> bool {
        self.is_lite()
            && !self.live_peers().any(|peer| peer.node != from.node && self.members().contains(peer))
    }
}
