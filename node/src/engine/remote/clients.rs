//! What the Redis port needs in order to send clients to other nodes, and to reach the clients there.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rumour_transport::NodeId;

use crate::base::lite::is_lite;
use crate::base::partition::Partition;
use crate::cluster::gossip::{Member, RedisAddr};
use crate::engine::Engine;
use crate::protocols::clients::ClientService;
use crate::protocols::peers::{Probe, Rpc};
use crate::replica::error::CacheError;

impl Engine {
    pub(crate) fn clients(&self) -> &Arc<ClientService> {
        &self.services().clients
    }

    /// Advertises this node's Sentinel port to the other members, with the host of its Redis address.
    pub(crate) fn announce_sentinel(&self, listens: SocketAddr) {
        self.inner.status.set_sentinel_address(listens);
    }

    /// Returns the members that Redis clients may discover. Other lite nodes are omitted, because they come and go.
    pub(crate) fn advertised_members(&self) -> Vec<Member> {
        let mut members = self.members();
        members.retain(|member| !is_lite(member.incarnation) || member.node == *self.node());
        members
    }

    /// Returns the other members that have a Sentinel port which this node's clients can reach, with its address.
    pub(crate) fn other_sentinels(&self) -> Vec<(Member, RedisAddr)> {
        let members = self.advertised_members();
        let Some(me) = members.iter().find(|member| member.node == *self.node()) else { return Vec::new() };
        let view = self.services().peers.view.lock();
        let with_addr = |member: &Member| {
            let addr = view
                .sentinel(&member.node)
                .filter(|addr| !addr.is_local() || me.shares_machine_with(member))?;
            Some((member.clone(), addr.clone()))
        };
        members.iter().filter_map(with_addr).collect()
    }

    /// Returns whether this node has stopped serving for good.
    pub(crate) fn is_stopping(&self) -> bool {
        matches!(self.check_serving(), Err(CacheError::Closed))
    }

    /// Returns whether this node stops answering routed commands while it has no majority.
    pub(crate) fn wants_majority(&self) -> bool {
        self.inner.partition == Partition::Majority
    }

    /// Returns how many members form a majority.
    pub(crate) fn majority_size(&self) -> usize {
        self.inner.cluster.lock().voters().members.len() / 2 + 1
    }

    /// Returns whether this node cannot answer routed commands, because it reaches no majority with a primary.
    pub(crate) fn is_in_minority(&self) -> bool {
        let routing = self.routing();
        routing.needs_majority() && (!routing.has_majority() || routing.outage().is_some())
    }

    /// Returns whether a member would confirm to a Sentinel client that it is a replica. A member without a Sentinel
    /// port would not.
    pub(crate) fn can_report_replica_role(&self, node: &NodeId) -> bool {
        node == self.node() || self.services().peers.view.lock().sentinel(node).is_some()
    }

    /// Returns whether a member answers a request within `timeout`.
    pub(crate) async fn probe(&self, node: &NodeId, timeout: Duration) -> bool {
        match self.services().peers.by_name(node) {
            Some(peer) => Probe.send(&peer, timeout).await.is_ok(),
            None => false,
        }
    }
}
