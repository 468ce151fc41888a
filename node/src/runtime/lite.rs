//! The join of a [lite node](crate::base::lite), which has nothing to copy and waits only for its links.

use std::time::Duration;

use rumour_transport::{NodeId, Peer};
use tokio::time::{Instant, sleep};

use super::Runtime;
use crate::base::lite::is_lite;
use crate::error::NodeError;
use crate::peers::VERSION_5;

const TICK: Duration = Duration::from_millis(10);

/// How long the join waits for the other members once it has reached one. They may be down.
const OTHER_MEMBERS_PATIENCE: Duration = Duration::from_millis(500);

impl Runtime {
    /// Waits until this node can use the members, or until the join is overdue.
    pub(super) async fn await_links(&self) {
        let mut reached_at = None;
        while !self.joining.lock().is_overdue(Instant::now()) {
            let linked = self.linked_owners();
            if !linked.is_empty() && !self.nobody_serves() && !self.replica.cluster.lock().is_stranded() {
                let waited = reached_at.get_or_insert_with(Instant::now).elapsed();
                if waited >= OTHER_MEMBERS_PATIENCE || self.can_use_all_members(&linked) {
                    return;
                }
            }
            sleep(TICK).await;
        }
    }

    /// Returns the incarnations that take this node's writes, and whose clocks it has read.
    fn linked_owners(&self) -> Vec<u64> {
        let mut owners = self.peers.met_owners();
        owners.retain(|owner| self.replica.fanout.undelivered(owner.node()).is_some());
        owners.retain(|owner| self.replica.clock.knows(owner.info()));
        owners.iter().map(|owner| owner.info().incarnation).collect()
    }

    fn can_use_all_members(&self, linked: &[u64]) -> bool {
        let steady_ms = self.replica.clock.steady_ms();
        let cluster = self.replica.cluster.lock();
        let members = cluster.other_members();
        cluster.has_lease(steady_ms)
            && members.iter().all(|(member, _)| linked.contains(member) && cluster.is_caught_up(*member))
    }

    /// Fails if this node is lite, and the peer is so old that it would admit it as an owner.
    pub(super) fn check_supports_lite(&self, peer: &Peer) -> Result<(), NodeError> {
        if self.replica.is_lite() && peer.protocol_version() < VERSION_5 {
            let text = format!("weight 0 needs release 0.5.0 on every node: upgrade {} first", peer.node());
            return Err(NodeError::Config(text));
        }
        Ok(())
    }

    pub(super) fn is_lite_peer(&self, node: &NodeId) -> bool {
        self.peers.view.lock().incarnation(node).is_some_and(is_lite)
    }
}
