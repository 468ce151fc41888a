//! Lists the keys of the cluster. The keys of each slot come from one of its owners.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use rumour_crdt::ValueType;
use rumour_transport::{NodeId, PeerInfo, RequestRefused};
use tokio::time::Instant;

use super::{KeysReply, KeysRequest, Listed, ReadService};
use crate::base::worker;
use crate::cluster::slot::SLOTS;
use crate::error::CacheError;
use crate::peers::{PeerError, Rpc, Serve, malformed};
use crate::replica::Replica;
use crate::store::{CURSORS_END, ScannedKeys, cut, slot_at};

/// Maximum number of slots scanned in one step.
const SLOTS_LIMIT: usize = 1024;
/// Maximum number of keys returned at once.
const KEYS_LIMIT: usize = 10_000;
/// No more keys are added to a reply once its keys take this many bytes.
const REPLY_BYTES_LIMIT: usize = 1024 * 1024;
/// Timeout for a request if no other owner of some slot is left to ask.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a request if other owners can still be asked.
const QUICK_TIMEOUT: Duration = Duration::from_millis(300);

impl ReadService {
    /// Scans from `cursor`. Returns the next cursor and about `count` keys. Empty slots are skipped until a
    /// key is found or the scan ends.
    pub(crate) fn list<'a>(
        self: &'a Arc<Self>,
        database: u8,
        mut cursor: u64,
        count: usize,
    ) -> BoxFuture<'a, Result<Listed, CacheError>> {
        Box::pin(async move {
            let count = count.min(KEYS_LIMIT);
            // Scan just enough slots for `count` keys: few if keys are dense, more if they are sparse.
            let (keys, held) = (self.replica.store.len(), self.replica.slot_state.lock().serves.len());
            let mut slots =
                if keys == 0 || held == 0 || database != 0 { SLOTS_LIMIT } else { 2 * count * held / keys };
            loop {
                slots = slots.clamp(1, SLOTS_LIMIT);
                let (next, found) = self.list_slots(database, cursor, slots, count).await?;
                if next == 0 || !found.is_empty() {
                    return Ok((next, found));
                }
                (cursor, slots) = (next, 4 * slots);
                worker::yield_between_steps().await;
            }
        })
    }

    async fn list_slots(
        self: &Arc<Self>,
        database: u8,
        cursor: u64,
        slots: usize,
        count: usize,
    ) -> Result<Listed, CacheError> {
        let (replica, first) = (&self.replica, slot_at(cursor));
        let slots = first..SLOTS.min(first + slots);
        // Decide once, because slots may move during the scan.
        let served: Vec<bool> = slots.clone().map(|slot| replica.store.serves_slot(slot)).collect();
        let is_served = |slot: usize| served[slot - first];
        let mut parts = vec![list_local(replica, database, cursor, slots.clone(), count, is_served)];
        let mut lacking: BTreeMap<u16, VecDeque<NodeId>> = {
            let (cluster, paces, now) = (replica.cluster.lock(), self.paces.lock(), Instant::now());
            let others = slots.filter(|slot| !served[*slot - first]).map(|slot| slot as u16);
            let sources = |slot: u16| {
                let mut sources = cluster.sources(slot).0;
                paces.sort(&mut sources, now);
                (slot, sources.into())
            };
            others.map(sources).collect()
        };
        while !lacking.is_empty() {
            let mut turns: BTreeMap<NodeId, Vec<u16>> = BTreeMap::new();
            let mut patience = QUICK_TIMEOUT;
            for (slot, sources) in &mut lacking {
                let source = sources.pop_front().ok_or(CacheError::Unanswered)?;
                // There is no other owner to ask.
                patience = if sources.is_empty() { ANSWER_TIMEOUT } else { patience };
                turns.entry(source).or_default().push(*slot);
            }
            let asked = turns.into_iter().map(async |(source, slots)| {
                let request = KeysRequest { database, cursor, slots, count: count as u32 };
                (self.request_keys(&source, &request, patience).await, source, request.slots)
            });
            for (reply, source, slots) in join_all(asked).await {
                match reply {
                    Ok(reply) => {
                        lacking.retain(|slot, _| !slots.contains(slot) || reply.unserved.contains(slot));
                        parts.push(reply);
                    }
                    Err(error) => {
                        tracing::debug!(peer = %source, %error, "an owner did not list its keys");
                        self.paces.lock().missed(&source, Instant::now());
                    }
                }
            }
        }
        Ok(merge(parts, count))
    }

    async fn request_keys(
        &self,
        source: &NodeId,
        request: &KeysRequest,
        patience: Duration,
    ) -> Result<KeysReply, PeerError> {
        let peer = self.peers.by_name(source).ok_or(PeerError::Disconnected)?;
        request.send(&peer, patience).await
    }
}

/// Merges the replies of several owners in scan order, up to the position that all of them reached.
fn merge(parts: Vec<KeysReply>, count: usize) -> Listed {
    let end = parts.iter().map(|part| part.next).min().unwrap_or(CURSORS_END);
    let mut kinds: BTreeMap<Bytes, ValueType> = BTreeMap::new();
    let mut keys = Vec::new();
    for (at, key, kind) in parts.into_iter().flat_map(|part| part.keys).filter(|(at, ..)| *at < end) {
        kinds.insert(key.clone(), kind);
        keys.push((at, key));
    }
    keys.sort_unstable();
    let next = cut(&mut keys, count).unwrap_or(end);
    let typed = keys.into_iter().filter_map(|(_, key)| kinds.remove(&key).map(|kind| (key, kind)));
    (if next >= CURSORS_END { 0 } else { next }, typed.collect())
}

fn list_local(
    replica: &Replica,
    database: u8,
    cursor: u64,
    slots: Range<usize>,
    count: usize,
    wanted: impl Fn(usize) -> bool,
) -> KeysReply {
    let now_ms = replica.clock.now_ms();
    let ScannedKeys { mut keys, mut next } =
        replica.store.walk(database, cursor, slots, count, now_ms, wanted);
    let mut bytes = 0;
    let fits = keys.iter().take_while(|(_, key)| {
        let fits = bytes < REPLY_BYTES_LIMIT;
        bytes += key.len();
        fits
    });
    let fitting = fits.count();
    if let Some(more) = cut(&mut keys, fitting) {
        next = more;
    }
    let kind = |key: &Bytes| replica.store.peek(key, now_ms, |entry| entry.value_type(now_ms)).flatten();
    let keys = keys.into_iter().filter_map(|(at, key)| kind(&key).map(|kind| (at, key, kind)));
    KeysReply { keys: keys.collect(), next, unserved: Vec::new() }
}

/// Answers a peer that lists the keys of the cluster.
fn answer(replica: &Replica, request: &KeysRequest) -> Result<KeysReply, &'static str> {
    let KeysRequest { database, cursor, slots, count } = request;
    let (Some(first), Some(last)) = (slots.iter().min(), slots.iter().max()) else {
        return Err("the request names no slot");
    };
    if slots.len() > SLOTS_LIMIT || usize::from(*last) >= SLOTS {
        return Err("the request names too many slots, or slots that do not exist");
    }
    let (served, unserved): (BTreeSet<u16>, BTreeSet<u16>) =
        slots.iter().partition(|slot| replica.store.serves_slot(usize::from(**slot)));
    let wanted = |slot: usize| served.contains(&(slot as u16));
    let slots = usize::from(*first)..usize::from(*last) + 1;
    let count = (*count as usize).clamp(1, KEYS_LIMIT);
    let mut reply = list_local(replica, *database, *cursor, slots.clone(), count, wanted);
    if slot_at(reply.next) >= slots.end {
        // All requested slots were scanned, so this node has nothing to continue with.
        reply.next = CURSORS_END;
    }
    Ok(KeysReply { unserved: unserved.into_iter().collect(), ..reply })
}

impl Serve<KeysRequest> for ReadService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        request: KeysRequest,
    ) -> Result<KeysReply, RequestRefused> {
        answer(&self.replica, &request).map_err(malformed)
    }
}
