//! Warms the cache of a starting node whose keys do not all fit into memory. The initial fill proceeds by
//! slot, so the keys that stay in memory are arbitrary. Peers know which keys are hot.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::Runtime;
use crate::base::timeouts::STALL_TIMEOUT;
use crate::base::worker;
use crate::protocols::eviction::HotKeysRequest;
use crate::protocols::peers::Rpc;

const PEERS_TO_QUERY: usize = 3;
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Number of uses credited to the hottest keys. The fill has counted as one or two uses of every other key.
const USES_MAX: usize = 7;
const KEYS_PER_BATCH: usize = 8;

impl Runtime {
    pub(super) async fn warm_task(self: Arc<Self>) {
        let engine = self.engine();
        let store = &self.replica.store;
        let max_bytes = store.memory_use().max_bytes;
        if max_bytes == 0 {
            return;
        }
        while !self.has_tried_seeds() {
            sleep(RECHECK_INTERVAL).await;
        }
        // Ask before the fill, because the keys that a peer reads from disk for the fill evict its own hot
        // keys.
        let peers = self.peers.connected_owners();
        let peers = peers.iter().take(PEERS_TO_QUERY);
        // If a request fails, each key is loaded on its first read instead.
        let request = HotKeysRequest(max_bytes);
        let named = join_all(peers.map(|peer| request.send(peer, STALL_TIMEOUT))).await;
        while engine.check_ready().is_err() {
            sleep(RECHECK_INTERVAL).await;
        }
        let mut keys: Vec<_> =
            named.into_iter().flatten().flat_map(|keys| keys.into_iter().enumerate()).collect();
        keys.retain(|(_, key)| store.has_evicted_keys() && store.slots.serves(key));
        // Load the hottest keys of all peers last, so that colder keys do not evict them.
        keys.sort_by_key(|(place, _)| Reverse(*place));
        let chunks = keys.len().div_ceil(KEYS_PER_BATCH);
        for (done, keys) in keys.chunks(KEYS_PER_BATCH).enumerate() {
            let keys = || keys.iter().map(|(_, key)| &key[..]);
            let pinned = engine.recall_existing(keys().map(Bytes::copy_from_slice).collect()).await;
            for _ in 0..(USES_MAX * (done + 1)).div_ceil(chunks) {
                keys().for_each(|key| store.access_hints().count_local_use(key, self.replica.clock.due_ms()));
            }
            drop(pinned);
            worker::yield_between_steps().await;
        }
    }
}
