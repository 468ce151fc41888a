//! Lets a fetch see the updates that this node has forwarded.
//!
//! The owner that has executed them is asked first, unless it is late. Another owner is asked only once it confirms that it has them, or
//! the first one counts as failed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rumour_crdt::{ActorId, Hlc};
use rumour_transport::{NodeId, PeerInfo, RequestRefused};
use tokio::time::{Instant, sleep};

use super::links::{Affinity, Links};
use super::{ForwardingService, HasMerged, LAG_LIMIT};
use crate::cluster::slot::slot_of;
use crate::peers::{Rpc, Serve};
use crate::services::reads::{ANSWER_TIMEOUT, ForwardedUpdates, RECHECK_INTERVAL, Search};

/// Returns the connected owner that was sent the latest update of a slot.
fn updated_owner(links: &Links, slot: u16, now: Instant) -> Option<(&NodeId, Affinity)> {
    let affinity = links.affinity(slot, now)?;
    let link = links.all.iter().find(|link| link.incarnation == affinity.incarnation)?;
    Some((link.peer.node(), affinity))
}

impl ForwardedUpdates for ForwardingService {
    fn prefer_updated_owners(&self, search: &mut Search, now: Instant) {
        let links = self.links.lock();
        if links.updates == 0 {
            return;
        }
        search.prefer(|key| {
            let (owner, _) = updated_owner(&links, slot_of(key), now)?;
            (!self.reads.paces.lock().is_penalized(owner, now)).then_some(owner)
        });
    }

    fn await_updates_at(self: Arc<Self>, source: &NodeId, keys: &[Bytes]) -> Option<BoxFuture<'static, ()>> {
        let now = Instant::now();
        let links = self.links.lock();
        let elsewhere = keys.iter().filter(|_| links.updates > 0).filter_map(|key| {
            let slot = slot_of(key);
            let (owner, affinity) = updated_owner(&links, slot, now)?;
            (owner != source && affinity.written > Hlc::ZERO).then_some((slot, affinity))
        });
        let updated: BTreeMap<u16, Affinity> = elsewhere.collect();
        drop(links);
        if updated.is_empty() {
            return None;
        }
        let source = source.clone();
        Some(Box::pin(async move { self.await_confirmation(source, updated).await }))
    }
}

impl ForwardingService {
    async fn await_confirmation(&self, source: NodeId, mut updated: BTreeMap<u16, Affinity>) {
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        while let Some(peer) = self.peers.by_name(&source) {
            updated.retain(|slot, it| self.may_answer(it.incarnation, *slot));
            if updated.is_empty() {
                return;
            }
            if Instant::now() >= deadline {
                let mut links = self.links.lock();
                return updated.into_iter().for_each(|(slot, affinity)| links.give_up(slot, affinity));
            }
            let request =
                HasMerged(updated.values().map(|it| (ActorId::new(it.incarnation), it.written)).collect());
            if matches!(request.send(&peer, LAG_LIMIT + 3 * peer.rtt()).await, Ok(true)) {
                return;
            }
            sleep(RECHECK_INTERVAL).await;
        }
    }

    /// Returns whether an incarnation still owns a slot, and is not suspected to have failed.
    fn may_answer(&self, incarnation: u64, slot: u16) -> bool {
        self.peers.by_incarnation(incarnation).is_some_and(|owner| !self.reads.is_suspect(&owner))
            && self.replica.cluster.lock().owns(incarnation, slot)
    }
}

impl Serve<HasMerged> for ForwardingService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        HasMerged(writes): HasMerged,
    ) -> Result<bool, RequestRefused> {
        Ok(writes.into_iter().all(|(writer, time)| self.replica.log_merged_through(writer) >= time))
    }
}
