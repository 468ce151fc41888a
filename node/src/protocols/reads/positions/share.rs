//! Lets the other owners read a large key from this node, which costs far less than sending it to them.
//!
//! A write that changes nothing here counts as done only once enough owners hold the state that it found.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use crate::base::consistency::Consistency;
use crate::base::timeouts::REPLY_TIMEOUT;
use crate::cluster::configuration::ConfigProgress;
use crate::protocols::peers::{Rpc, Serve, VERSION_6, unavailable};
use crate::protocols::reads::{ReadKey, ReadKeys, ReadService, Wanted};
use crate::replica::store::Pinned;

/// Asks an owner to read a large key from the sender. The reply is the owner's configuration progress afterwards.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PullRequest {
    key: Bytes,
}

impl Rpc for PullRequest {
    const KIND: u8 = 63;
    const SINCE: u16 = VERSION_6;
    const NEEDS_DATA: bool = true;
    const STREAMED: bool = true;
    type Reply = ConfigProgress;
}

impl ReadService {
    /// Returns the connected peers that hold the slot of a key.
    pub(crate) fn holders_of(&self, key: &ReadKey) -> Vec<Peer> {
        self.connected_holders(&ReadKeys::from([key.clone()])).into_iter().map(|(peer, _)| peer).collect()
    }

    /// Returns whether as many owners as `level` requires have merged this node's current copy of a large key.
    pub(crate) async fn share(&self, key: &Bytes, level: Consistency) -> bool {
        let replica = &self.replica;
        let keys = ReadKey::locate_all(&self.replica.store, [key]);
        // The other half of the time is left for sending the key whole.
        let limit = REPLY_TIMEOUT.min(replica.consistency_patience / 2);
        let holders = self.connected_holders(&keys).into_iter();
        let mut pulls = FuturesUnordered::from_iter(holders.map(|(peer, _)| {
            let request = PullRequest { key: key.clone() };
            async move { Some((peer.info().incarnation, request.send(&peer, limit).await.ok()?)) }
        }));
        let mut by = BTreeMap::new();
        while let Some(pulled) = pulls.next().await {
            by.extend(pulled);
            let steady_ms = replica.clock.steady_ms();
            if replica.cluster.lock().tally_write(level, keys[0].at.slot, &by, steady_ms).is_reached() {
                return true;
            }
        }
        false
    }
}

impl Serve<PullRequest> for ReadService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        PullRequest { key }: PullRequest,
    ) -> Result<ConfigProgress, RequestRefused> {
        let replica = &self.replica;
        let store = &self.replica.store;
        let key = ReadKey::new(store, key);
        let peer = self.peers.sender(from).map_err(unavailable)?;
        let at = key.at;
        let caught_up = replica.cluster.lock().progress().caught_up;
        let mut pinned = Pinned::new(store);
        pinned.add(&[at]);
        let check_held = || {
            if store.slots.serves_slot(at.slot.into()) && store.version_at(at).is_some() {
                Ok(())
            } else {
                Err(unavailable("this node does not hold the key"))
            }
        };
        check_held()?;
        let keys = ReadKeys::from([key]);
        let deadline = Instant::now() + REPLY_TIMEOUT;
        let given = timeout_at(deadline, self.fetch_batched(&peer, &keys, Wanted::Latest, deadline)).await;
        if !given
            .map_err(unavailable)?
            .map_err(unavailable)?
            .held
            .iter()
            .all(|answer| answer.version.is_some())
        {
            return Err(unavailable("the sender no longer holds the key"));
        }
        check_held()?;
        // As in an acknowledgement, the progress is read after the merge.
        Ok(ConfigProgress { caught_up, ..replica.cluster.lock().progress() })
    }
}
