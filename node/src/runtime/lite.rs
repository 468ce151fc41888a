//! The join of a [lite node](crate::base::lite), which has nothing to copy and waits only for its links, and its
//! watch on the owners' shortages. Owners accept all data from peers, so the lite node must refuse writes for them.

use std::sync::Arc;
use std::time::Duration;

use rumour_transport::{NodeId, Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::Runtime;
use crate::base::lite::is_lite;
use crate::base::timeouts::LAG_LIMIT;
use crate::protocols::peers::{Rpc, Serve, VERSION_6};
use crate::replica::state::limits::Shortage;

const TICK: Duration = Duration::from_millis(10);

/// How long the join waits for the other members once it has reached one. They may be down.
const OTHER_MEMBERS_PATIENCE: Duration = LAG_LIMIT.saturating_mul(2);

const SHORTAGE_TICK: Duration = Duration::from_millis(50);
/// The longest that an owner holds back its reply to [`WatchShortages`].
const SHORTAGE_WAIT: Duration = Duration::from_secs(5);

/// The receiver's shortages as the sender knows them. The reply has the current ones, as soon as they differ.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WatchShortages(Vec<Shortage>);

impl Rpc for WatchShortages {
    const KIND: u8 = 179;
    const SINCE: u16 = VERSION_6;
    type Reply = Vec<Shortage>;
}

impl Serve<WatchShortages> for Runtime {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        known: WatchShortages,
    ) -> Result<Vec<Shortage>, RequestRefused> {
        let deadline = Instant::now() + SHORTAGE_WAIT;
        while self.replica.phase.is_serving() {
            let mut current = Vec::from_iter(self.engine().full_queues());
            current.extend((!self.replica.store.admits_writes()).then_some(Shortage::Memory));
            if current != known.0 || Instant::now() >= deadline {
                return Ok(current);
            }
            sleep(SHORTAGE_TICK).await;
        }
        Ok(Vec::new())
    }
}

impl Runtime {
    /// Follows an owner's shortages until the connection ends.
    pub(super) async fn watch_shortages(self: Arc<Self>, owner: Peer) {
        let shortages = &self.replica.limits.shortages;
        let incarnation = owner.info().incarnation;
        while owner.is_open() {
            // The first pause also lets the watch on an earlier connection end.
            sleep(SHORTAGE_TICK).await;
            let known = shortages.lock().get(&incarnation).cloned().unwrap_or_default();
            if let Ok(current) = WatchShortages(known).send(&owner, 2 * SHORTAGE_WAIT).await {
                shortages.lock().insert(incarnation, current);
            }
        }
        shortages.lock().remove(&incarnation);
    }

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

    pub(super) fn is_lite_peer(&self, node: &NodeId) -> bool {
        self.peers.view.lock().incarnation(node).is_some_and(is_lite)
    }
}
