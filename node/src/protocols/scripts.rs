//! The sources of the scripts that clients have sent. A node that lacks one asks its peers for it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::base::lock_order::Mutex;
use crate::base::timeouts::QUICK_REPLY_TIMEOUT;
use crate::protocols::peers::{Peers, Rpc, Serve, VERSION_6};

/// The size of the cached sources at which the least recently used ones are dropped.
const CACHE_BYTES_LIMIT: usize = 16 * 1024 * 1024;
/// The memory that a cached script takes besides its source.
const SCRIPT_OVERHEAD_BYTES: usize = 128;

/// The SHA-1 digest of a script's source.
pub(crate) type ScriptId = [u8; 20];

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ScriptRequest {
    /// Asks for a source.
    Find(ScriptId),
    /// Empties the cache.
    Flush,
    /// Like `Find`, and the recipient also asks its own peers.
    FindFurther(ScriptId),
}

impl Rpc for ScriptRequest {
    const KIND: u8 = 42;
    const SINCE: u16 = VERSION_6;
    type Reply = Option<Bytes>;
}

/// How a script entered the cache. Applications that load a script may never send it again, so such scripts
/// are dropped last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ScriptOrigin {
    Evaluated,
    Loaded,
}

#[derive(Default)]
struct Sources {
    /// Each source with its origin and the number of its latest use.
    scripts: BTreeMap<ScriptId, (Bytes, ScriptOrigin, u64)>,
    /// Recently inserted scripts, by one byte of a hash that is much faster than SHA-1.
    recent: BTreeMap<u8, ScriptId>,
    bytes: usize,
    uses: u64,
}

impl Sources {
    fn get(&mut self, id: &ScriptId) -> Option<Bytes> {
        let (source, _, used) = self.scripts.get_mut(id)?;
        self.uses += 1;
        *used = self.uses;
        Some(source.clone())
    }

    fn insert(&mut self, id: ScriptId, source: &Bytes, origin: ScriptOrigin) {
        self.recent.insert(xxh3_64(source) as u8, id);
        if let Some((_, known, _)) = self.scripts.get_mut(&id) {
            *known = origin.max(*known);
            return;
        }
        let bytes = source.len() + SCRIPT_OVERHEAD_BYTES;
        if self.bytes + bytes > CACHE_BYTES_LIMIT {
            // Free a quarter of the cache, so that the sorting is rare.
            self.shrink_to((CACHE_BYTES_LIMIT / 4 * 3).saturating_sub(bytes));
        }
        self.bytes += bytes;
        self.uses += 1;
        self.scripts.insert(id, (source.clone(), origin, self.uses));
    }

    fn shrink_to(&mut self, bytes: usize) {
        let mut order =
            Vec::from_iter(self.scripts.iter().map(|(id, (_, origin, used))| (*origin, *used, *id)));
        order.sort_unstable();
        for (.., id) in order {
            if self.bytes > bytes
                && let Some((source, ..)) = self.scripts.remove(&id)
            {
                self.bytes -= source.len() + SCRIPT_OVERHEAD_BYTES;
            }
        }
    }
}

pub(crate) struct ScriptService {
    peers: Arc<Peers>,
    sources: Mutex<Sources>,
}

impl ScriptService {
    pub(super) fn new(peers: &Arc<Peers>) -> Self {
        Self { peers: peers.clone(), sources: Mutex::default() }
    }

    pub(crate) fn get(&self, id: &ScriptId) -> Option<Bytes> {
        self.sources.lock().get(id)
    }

    pub(crate) fn insert(&self, id: ScriptId, source: &Bytes, origin: ScriptOrigin) {
        self.sources.lock().insert(id, source, origin);
    }

    /// Returns whether a source is cached, without computing its digest. It may miss an older one.
    pub(crate) fn has_recent(&self, source: &[u8]) -> bool {
        let hash = xxh3_64(source) as u8;
        let mut sources = self.sources.lock();
        let id = sources.recent.get(&hash).copied();
        id.and_then(|id| sources.get(&id)).is_some_and(|cached| cached == source)
    }

    /// Returns the number of cached scripts, and their size in bytes.
    pub(crate) fn usage(&self) -> (usize, usize) {
        let sources = self.sources.lock();
        (sources.scripts.len(), sources.bytes)
    }

    /// Returns a source, which is copied from a member if this node lacks it.
    pub(crate) async fn find(&self, id: ScriptId) -> Option<Bytes> {
        let peers = self.peers.met();
        let misses_members = self.peers.misses_members();
        let found = self.fetch(id, &peers, ScriptRequest::Find(id)).await;
        if found.is_some() || !misses_members {
            return found;
        }
        // The client's node may be behind a broken link.
        self.fetch(id, &peers, ScriptRequest::FindFurther(id)).await
    }

    /// Returns a cached source, or caches the first that `peers` give in reply to `request`.
    async fn fetch(&self, id: ScriptId, peers: &[Peer], request: ScriptRequest) -> Option<Bytes> {
        if let Some(source) = self.get(&id) {
            return Some(source);
        }
        let mut replies = FuturesUnordered::from_iter(
            peers
                .iter()
                .map(|peer| self.peers.unless_silent(peer, request.transfer(peer, QUICK_REPLY_TIMEOUT))),
        );
        while let Some(reply) = replies.next().await {
            if let Some(Ok(Some(source))) = reply
                && digest(&SHA1_FOR_LEGACY_USE_ONLY, &source).as_ref() == id
            {
                self.insert(id, &source, ScriptOrigin::Loaded);
                return Some(source);
            }
        }
        None
    }

    /// Empties this node's cache at once. The returned future ends when the connected members have done so.
    pub(crate) fn flush(self: &Arc<Self>) -> impl Future<Output = ()> + use<> {
        *self.sources.lock() = Sources::default();
        let peers = self.peers.met();
        let service = self.clone();
        async move {
            let flushes = peers.iter().map(|peer| {
                service.peers.unless_silent(peer, ScriptRequest::Flush.send(peer, QUICK_REPLY_TIMEOUT))
            });
            join_all(flushes).await;
        }
    }
}

impl Serve<ScriptRequest> for ScriptService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        request: ScriptRequest,
    ) -> Result<Option<Bytes>, RequestRefused> {
        match request {
            ScriptRequest::Find(id) => Ok(self.get(&id)),
            ScriptRequest::FindFurther(id) => {
                Ok(self.fetch(id, &self.peers.met(), ScriptRequest::Find(id)).await)
            }
            ScriptRequest::Flush => {
                *self.sources.lock() = Sources::default();
                Ok(None)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evaluated_scripts_are_dropped_before_loaded_ones_and_in_the_order_of_their_use() {
        let (mut sources, source) = (Sources::default(), Bytes::from(vec![b' '; 1 << 20]));
        sources.insert([0; 20], &source, ScriptOrigin::Loaded);
        for script in 1..40 {
            sources.insert([script; 20], &source, ScriptOrigin::Evaluated);
            assert!(sources.get(&[1; 20]).is_some() && sources.bytes <= CACHE_BYTES_LIMIT);
        }
        assert!(sources.get(&[0; 20]).is_some() && sources.get(&[2; 20]).is_none());
    }
}
