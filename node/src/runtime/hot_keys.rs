//! Warming a started node that has less memory than keys. Its fill goes by slots, so what stays in memory is chance: peers know what is used.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rumour_transport::{Peer, Transport, codec};
use tokio::time::sleep;

use super::Runtime;
use crate::engine::Engine;
use crate::message::kind;
use crate::store::HotKeys;
use crate::worker;

const PEERS_ASKED: usize = 3;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// The hottest keys count as used so often. The fill has counted as a use or two of all others.
const USES_MAX: usize = 7;
const KEYS_AT_ONCE: usize = 8;

impl Runtime {
    pub(super) async fn warm_task(self: Arc<Self>) {
        let (engine, store) = (Engine::new(self.engine.clone()), &self.engine.store);
        let max_bytes = store.memory_use().max_bytes;
        if max_bytes == 0 {
            return;
        }
        while !self.has_tried_seeds() {
            sleep(LOOK_AGAIN).await;
        }
        // Before the fill: what a peer reads from its disk for that pushes its own hot keys out.
        let peers = self.transport().map(Transport::peers).unwrap_or_default();
        let peers = peers.iter().take(PEERS_ASKED);
        let named = join_all(peers.map(|peer| ask_for_hot_keys(peer, max_bytes))).await;
        while engine.check_ready().is_err() {
            sleep(LOOK_AGAIN).await;
        }
        let mut keys: Vec<_> =
            named.into_iter().flatten().flat_map(|keys| keys.into_iter().enumerate()).collect();
        keys.retain(|(_, key)| store.has_evicted_keys() && store.serves(key));
        // The hottest of all peers last, so that no others push them out.
        keys.sort_by_key(|(place, _)| Reverse(*place));
        let chunks = keys.len().div_ceil(KEYS_AT_ONCE);
        for (done, keys) in keys.chunks(KEYS_AT_ONCE).enumerate() {
            let keys = || keys.iter().map(|(_, key)| &key[..]);
            let pinned = engine.bring_back(keys().map(Bytes::copy_from_slice).collect()).await;
            for _ in 0..(USES_MAX * (done + 1)).div_ceil(chunks) {
                keys().for_each(|key| _ = store.look(key, || self.engine.clock.due_ms(), |_, _| ()));
            }
            drop(pinned);
            worker::give_way().await;
        }
    }

    /// The keys that are used most here, as far as they fit into half of so much memory. None if all keys fit into it.
    pub(super) async fn hot_keys(&self, max_bytes: u64) -> Vec<Bytes> {
        if !self.engine.store.has_evicted_keys() && self.engine.store.memory_use().used_bytes <= max_bytes {
            return Vec::new();
        }
        let (mut hot, mut next, now_ms) = (HotKeys::new(max_bytes / 2), 0, self.engine.clock.now_ms());
        while let Some(slot) = self.engine.store.find_hot(next, &mut hot, now_ms) {
            next = slot;
            worker::give_way().await;
        }
        hot.into_keys()
    }
}

/// Without an answer the first read of each key brings it in.
async fn ask_for_hot_keys(peer: &Peer, max_bytes: u64) -> Option<Vec<Bytes>> {
    let reply = peer.request(kind::HOT_KEYS, codec::encode(&max_bytes).ok()?, ANSWER_TIMEOUT).await;
    codec::decode(&reply.ok()?).ok()
}
