//! Confirms the flushes of a lite node, which answers no write that only it has.

use std::sync::Arc;

use futures_util::stream::{FuturesUnordered, StreamExt};
use rumour_crdt::Stamp;
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::InvalidationService;
use crate::base::consistency::{Consistency, Tally};
use crate::protocols::peers::{Rpc, Serve, VERSION_6};
use crate::replica::error::CacheError;

/// The sender's flush watermark. The reply says whether the receiver has applied it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ConfirmFlush(Stamp);

impl Rpc for ConfirmFlush {
    const KIND: u8 = 178;
    const SINCE: u16 = VERSION_6;
    type Reply = bool;
}

impl InvalidationService {
    /// Waits until an owner has this node's flushes of all databases.
    pub(crate) async fn confirm_flush(&self) -> Result<(), CacheError> {
        let owners = self.peers.met_owners();
        let mut deliveries = FuturesUnordered::new();
        for owner in &owners {
            deliveries.push(self.deliver_flush(owner));
        }
        while let Some(is_delivered) = deliveries.next().await {
            if is_delivered {
                return Ok(());
            }
        }
        self.replica.counters.unconfirmed.add(1);
        let tally = Tally { answered: 0, needed: 1, owners: owners.len().max(1) };
        Err(CacheError::Unconfirmed { level: Consistency::One, tally })
    }

    async fn deliver_flush(&self, owner: &Peer) -> bool {
        let patience = self.replica.consistency_patience;
        let request = ConfirmFlush(self.replica.store.flushed());
        self.bring_up_to_date(owner, Instant::now() + patience).await
            && request.send(owner, patience).await.unwrap_or(false)
    }
}

impl Serve<ConfirmFlush> for InvalidationService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        ConfirmFlush(flushed): ConfirmFlush,
    ) -> Result<bool, RequestRefused> {
        self.replica.follow_flush(flushed);
        // The sender may die before it reaches the other owners, and it has no logs for other lite nodes.
        self.replica.fanout.announce();
        Ok(self.replica.phase.is_serving() && self.replica.store.flushed() >= flushed)
    }
}
