//! Asks the owners for keys that are absent here, in case their first writes are still on the way.
//!
//! Unlike a recall, this proves nothing and never fails, so it gives up early on a slow owner.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use rumour_transport::Peer;
use tokio::time::{Instant, timeout_at};

use super::evicted::OWNER_TIMEOUT;
use super::{ReadKeys, ReadService, Wanted};
use crate::protocols::peers::actor_of;

/// The longest wait for any owner. One whose round trip takes longer is not asked.
const WAIT_LIMIT: Duration = Duration::from_secs(1);

impl ReadService {
    /// Merges the reachable owners' copies of `keys`, until all have answered or `is_found` holds. An owner that is
    /// late is not asked again until it answers a probe.
    pub(crate) async fn fetch_unseen(
        self: &Arc<Self>,
        keys: &ReadKeys,
        deadline: Option<Instant>,
        is_found: impl Fn() -> bool,
    ) {
        let mut owners = self.connected_holders(keys);
        owners.retain(|(peer, _)| peer.rtt() < WAIT_LIMIT && !self.late_owners.is_running(actor_of(peer)));
        let rtt = owners.iter().map(|(peer, _)| peer.rtt()).max().unwrap_or_default();
        let asked_at = Instant::now();
        let late_at = asked_at + WAIT_LIMIT.min(OWNER_TIMEOUT + 3 * rtt);
        let deadline = deadline.map_or(late_at, |deadline| deadline.min(late_at));

        let ask = async |index: usize| {
            let (peer, keys) = &owners[index];
            self.fetch_batched(peer, keys, Wanted::Latest, deadline).await.map(|_| index)
        };
        let mut asking: FuturesUnordered<_> = (0..owners.len()).map(ask).collect();
        let mut late: BTreeSet<usize> = (0..owners.len()).collect();
        while let Ok(Some(answer)) = timeout_at(deadline, asking.next()).await {
            if is_found() {
                return;
            }
            if let Ok(index) = answer {
                late.remove(&index);
            }
        }
        // An owner is not late if the caller has left it too little time.
        if Instant::now() >= deadline && deadline >= asked_at + (late_at - asked_at) / 2 {
            late.into_iter().for_each(|index| self.skip_until_responsive(&owners[index].0));
        }
    }

    fn skip_until_responsive(self: &Arc<Self>, owner: &Peer) {
        let service = Arc::clone(self);
        let incarnation = owner.info().incarnation;
        self.late_owners
            .spawn(&self.peers, actor_of(owner), async move { service.await_probe(incarnation).await });
    }
}
