//! Keeps spent shares while a member may have wire version 4, which would not drop its copies of them.
//!
//! A node learns a member's version by connecting to it. For a member that it has never reached, it asks the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rumour_crdt::ActorId;
use rumour_transport::{NodeId, Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{RemovalJob, RemovalService};
use crate::peers::{Rpc, Serve, VERSION_5, actor_of};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The wait before each request. A new member usually connects sooner.
const REQUEST_PAUSE: Duration = Duration::from_secs(2);

/// Asks for the wire versions that the receiver knows of the members.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VersionsRequest;

impl Rpc for VersionsRequest {
    const KIND: u8 = 130;
    const SINCE: u16 = VERSION_5;
    type Reply = MemberVersions;
}

/// The wire version of each other member, or `None` if it is unknown. An incarnation never changes its version.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct MemberVersions(BTreeMap<ActorId, Option<u16>>);

impl MemberVersions {
    fn track(&mut self, members: &[ActorId], connected: impl IntoIterator<Item = (ActorId, u16)>) {
        self.0 = members.iter().map(|member| (*member, self.of(*member))).collect();
        self.0.extend(connected.into_iter().map(|(member, version)| (member, Some(version))));
    }

    fn learn(&mut self, theirs: &Self) {
        for (member, version) in &mut self.0 {
            *version = version.or(theirs.of(*member));
        }
    }

    fn of(&self, member: ActorId) -> Option<u16> {
        self.0.get(&member).copied().flatten()
    }

    fn are_known(&self) -> bool {
        self.0.values().all(Option::is_some)
    }

    fn are_current(&self) -> bool {
        self.0.values().all(|version| *version >= Some(VERSION_5))
    }
}

impl RemovalService {
    /// Decides whether shares may be dropped. Call it after each round of removal, and when a peer connects.
    pub(crate) fn track_member_versions(self: &Arc<Self>) {
        // The lock comes first, so that an older list of peers cannot overrule a newer one.
        let mut versions = self.member_versions.lock();
        let members = self.replica.data_holders();
        let peers = self.peers.connected();
        let connected = peers.iter().map(|peer| (actor_of(peer), peer.protocol_version()));
        versions.track(members.as_deref().unwrap_or_default(), connected);
        self.replica.store.set_may_drop_shares(members.is_some() && versions.are_current());
        self.replica.limits.set_old_members(self.old_members(&versions, &peers));
        if !versions.are_known() {
            self.jobs.spawn(&self.peers, RemovalJob::AskVersions, Arc::clone(self).ask_for_versions());
        }
    }

    /// Returns the names of the members and peers that may have wire version 4.
    fn old_members(&self, versions: &MemberVersions, peers: &[Peer]) -> BTreeSet<NodeId> {
        let is_old = |actor| versions.0.get(&actor).is_some_and(|version| *version < Some(VERSION_5));
        let cluster = self.replica.cluster.lock();
        let members = cluster.configuration().map_or(&[][..], |configuration| configuration.members());
        let members = members.iter().map(|member| (ActorId::new(member.incarnation), &member.node));
        let peers = peers.iter().map(|peer| (actor_of(peer), peer.node()));
        members.chain(peers).filter(|(actor, _)| is_old(*actor)).map(|(_, node)| node.clone()).collect()
    }

    async fn ask_for_versions(self: Arc<Self>) {
        for peer in self.peers.connected() {
            sleep(REQUEST_PAUSE).await;
            if self.member_versions.lock().are_known() {
                return;
            }
            if let Ok(theirs) = VersionsRequest.send(&peer, REQUEST_TIMEOUT).await {
                self.member_versions.lock().learn(&theirs);
            }
        }
    }
}

impl Serve<VersionsRequest> for RemovalService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        _: VersionsRequest,
    ) -> Result<MemberVersions, RequestRefused> {
        Ok(self.member_versions.lock().clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::VERSION_4;

    #[test]
    fn absent_member_counts_with_its_version_and_an_unknown_one_as_old() {
        let [old, new] = [1, 2].map(ActorId::new);
        let mut versions = MemberVersions::default();
        versions.track(&[new], [(old, VERSION_4), (new, VERSION_5)]);
        assert!(!versions.are_current());
        versions.track(&[old, new], []);
        assert!(versions.are_known() && !versions.are_current());
        versions.track(&[new], []);
        assert!(versions.are_current());

        let mut restarted = MemberVersions::default();
        restarted.track(&[new], []);
        assert!(!restarted.are_current());
        restarted.learn(&versions);
        assert!(restarted.are_current());
    }
}
