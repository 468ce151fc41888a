//! Compares the large keys that differ in a session, so that they are not sent whole for a small difference.
//!
//! The initiator asks for the peer's [`Outline`] of each key. If one copy replaces the other, the session exchanges only
//! that one. Otherwise the initiator pulls the difference, and then asks the peer to do the same.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use rumour_crdt::{ActorId, Difference, Stamp};
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::backlogs::NOTICE_PATIENCE;
use super::sending::await_units;
use super::turns::{PAUSE_MAX, PAUSE_MIN};
use super::{SETTLED_AFTER, STALE, SyncService, SyncSession, merge_with};
use crate::base::timeouts::SYNC_STALL_TIMEOUT;
use crate::base::worker;
use crate::protocols::peers::{PeerError, Rpc, Serve, VERSION_6, actor_of, malformed, unavailable};
use crate::protocols::reads::{DifferenceRequest, PeerCopy, Positions, ReadKey};
use crate::protocols::replication::LARGE_ENTRY_BYTES;
use crate::replica::Replica;
use crate::replica::store::EntrySender;

/// Maximum number of keys in one request for outlines.
const OUTLINES_LIMIT: usize = 128;
/// Maximum number of keys that a session compares at once.
const COMPARISONS_LIMIT: usize = 8;
/// Maximum number of offered keys that other owners pull at once. Each occupies a stream.
pub(super) const OFFERS_LIMIT: usize = 32;
/// Maximum size that one pull counts for in the pace of sessions. A faulty peer may report any.
const PACED_BYTES_LIMIT: usize = 256 * 1024 * 1024;
/// A last resort. The peer's pull fails by itself when it stalls, and its progress is not visible here.
const PULL_TIMEOUT: Duration = SYNC_STALL_TIMEOUT.saturating_mul(60);

/// A large local key that differs from the peer's.
pub(super) struct DifferingKey {
    pub(super) key: ReadKey,
    /// Whether the session leaves the local changes to replication.
    pub(super) is_left_out: bool,
}

/// The copies of a key that must still be sent whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Remainder {
    Neither,
    Mine,
    Theirs,
    Both,
}

/// The state of a key without its data.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Outline {
    version: u64,
    epoch: Stamp,
    /// An epoch above this stamp replaces the whole entry.
    latest: Stamp,
    /// The latest change of the expiry.
    expiry: Stamp,
    /// Whether keys are evicted, and the asker has confirmed this copy's writes.
    is_confirmed: bool,
}

/// Requests the outlines of those keys that the receiver has in memory.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OutlineRequest(Vec<Bytes>);

impl Rpc for OutlineRequest {
    const KIND: u8 = 161;
    const SINCE: u16 = VERSION_6;
    const NEEDS_DATA: bool = true;
    type Reply = Vec<(Option<Positions>, Option<Outline>)>;
}

/// A sync session's request for a difference. Its reply waits until the log has delivered earlier transactions.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SyncDifference(DifferenceRequest);

impl Rpc for SyncDifference {
    const KIND: u8 = 162;
    const SINCE: u16 = VERSION_6;
    const NEEDS_DATA: bool = true;
    type Reply = PeerCopy<Difference>;
}

/// Asks the receiver to pull a key from the sender. The reply is `None` if it needs the whole key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PullDifference(Bytes);

impl Rpc for PullDifference {
    const KIND: u8 = 163;
    const SINCE: u16 = VERSION_6;
    const NEEDS_DATA: bool = true;
    type Reply = Option<Pulled>;
}

/// The result of merging a peer's copy.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Pulled {
    /// The version of that copy.
    version: u64,
    /// Whether the other owners need the result; see [`merge_with`].
    is_needed_elsewhere: bool,
    /// The size of all requests and replies.
    bytes: usize,
}

impl Outline {
    /// Returns `None` for a parked delta too, because only a whole copy completes it.
    fn of(replica: &Replica, key: &[u8]) -> Option<Self> {
        replica.store.peek(key, replica.clock.due_ms(), |entry| {
            let latest = if entry.contents().is_some() { entry.newest() } else { entry.stamp() };
            let outline = Self {
                version: entry.version(),
                epoch: entry.stamp(),
                latest,
                expiry: entry.expiry().stamp,
                is_confirmed: false,
            };
            (!entry.is_delta()).then_some(outline)
        })?
    }

    async fn ask(link: &Peer, key: &ReadKey) -> Option<Self> {
        let mut outlines = OutlineRequest(vec![key.name.clone()]).send(link, NOTICE_PATIENCE).await.ok()?;
        outlines.pop()?.1
    }

    fn for_peer(replica: &Replica, key: &[u8], asker: ActorId) -> Option<Self> {
        let store = &replica.store;
        let outline = Self::of(replica, key)?;
        let is_confirmed = store.has_evicted_keys() && store.is_confirmed_for(asker, store.position(key));
        Some(Self { is_confirmed, ..outline })
    }

    /// Returns whether this copy equals or replaces the other.
    fn covers(&self, other: &Self) -> bool {
        self.version == other.version || self.epoch > other.latest
    }

    /// Returns whether the other copy replaces this one, or is the same value with a later change of its expiry.
    fn precedes(&self, other: &Self) -> bool {
        let is_same_value = self.epoch == other.latest && self.latest == other.epoch;
        other.epoch > self.latest || is_same_value && other.expiry > self.expiry
    }

    /// Returns the copies to send, or `None` if each may have something that the other lacks.
    fn remainder(&self, theirs: &Self, peer: ActorId, replica: &Replica) -> Option<Remainder> {
        if self.version == theirs.version {
            Some(Remainder::Neither)
        } else if self.epoch > theirs.latest {
            Some(Remainder::Mine)
        } else if theirs.epoch <= self.latest {
            None
        } else if theirs.is_confirmed
            || theirs.latest.time <= replica.store.floor_time() && replica.capacity_for(peer).is_full
        {
            // A full node gets a write that it has confirmed only in return for its own copy.
            Some(Remainder::Both)
        } else {
            Some(Remainder::Theirs)
        }
    }
}

impl SyncService {
    /// Compares some of the session's large keys. Returns the bytes that were transferred.
    pub(super) async fn compare_large(
        &self,
        session: &mut SyncSession,
        link: &Peer,
    ) -> Result<usize, PeerError> {
        let exchange = &mut session.exchange;
        let keys = exchange.large.split_off(exchange.large.len().saturating_sub(OUTLINES_LIMIT));
        let began = Instant::now();
        let is_copy = exchange.set_aside.is_some();
        let earlier = Vec::from_iter(keys.iter().map(|it| Outline::of(&self.replica, &it.key.name)));
        let request = OutlineRequest(keys.iter().map(|differing| differing.key.name.clone()).collect());
        let (outlines, bytes) = request.transfer_counted(link, SYNC_STALL_TIMEOUT).await?;
        if outlines.len() != keys.len() {
            return Err(PeerError::Protocol(super::OUT_OF_ORDER));
        }

        let bytes = &AtomicUsize::new(bytes);
        let turns = &Semaphore::new(COMPARISONS_LIMIT);
        let mut comparisons = Vec::new();
        for ((differing, earlier), (positions, theirs)) in keys.iter().zip(earlier).zip(outlines) {
            // An inbound session must also find the writes that no log has delivered.
            let positions = positions.filter(|_| !exchange.is_inbound);
            comparisons.push(async move {
                let _turn = turns.acquire().await;
                let outline = || Outline::of(&self.replica, &differing.key.name);
                if is_copy && let Some(theirs) = &theirs {
                    let is_behind = || outline().is_none_or(|mine| mine.precedes(theirs));
                    self.await_requested(link, differing.key.at, began, is_behind).await;
                }
                let Some((mine, theirs)) = outline().zip(theirs) else {
                    let is_absent = is_copy && earlier.is_none();
                    return Ok(if is_absent { Remainder::Theirs } else { Remainder::Both });
                };
                // A session need not send the writes that were made during it.
                if mine.covers(&theirs) && earlier.map_or(is_copy, |earlier| theirs.covers(&earlier)) {
                    return Ok(Remainder::Neither);
                }
                if let Some(remainder) = mine.remainder(&theirs, actor_of(link), &self.replica) {
                    let has_arrived = match remainder {
                        Remainder::Theirs => {
                            self.await_replacement(link, &theirs, began, || ready(outline())).await
                        }
                        Remainder::Mine if !differing.is_left_out => {
                            let ask = || Outline::ask(link, &differing.key);
                            self.await_replacement(link, &mine, began, ask).await
                        }
                        _ => false,
                    };
                    return Ok(if has_arrived { Remainder::Neither } else { remainder });
                }
                // A key in use differs in every session, nearly always by changes in flight.
                if let Some(positions) = positions.filter(|_| differing.is_left_out)
                    && self.reads.is_delivered(link, &differing.key, &positions).await
                {
                    return Ok(Remainder::Neither);
                }
                self.exchange_differences(link, differing, bytes).await
            });
        }
        let remainders = try_join_all(comparisons).await?;
        keys.iter().zip(remainders).for_each(|(differing, remainder)| exchange.resume(differing, remainder));
        Ok(bytes.load(Relaxed))
    }

    /// Waits briefly for a writer's log to bring the `older` copy up to the `newer` one, and returns whether it has.
    ///
    /// The log sends an edit of a string as a small patch, whereas a session would send the whole value. If the log
    /// takes longer, its backlog is announced meanwhile, and the session gives way to it.
    async fn await_replacement<F: Future<Output = Option<Outline>>>(
        &self,
        link: &Peer,
        newer: &Outline,
        began: Instant,
        older: impl Fn() -> F,
    ) -> bool {
        let writer = newer.epoch.actor.get();
        let age_ms = self.replica.clock.now_ms().saturating_sub(newer.epoch.time.millis());
        let is_in_flight = Duration::from_millis(age_ms) < SETTLED_AFTER
            && (writer == self.peers.me.incarnation || self.peers.by_incarnation(writer).is_some());
        while is_in_flight && began.elapsed() < NOTICE_PATIENCE && self.may_await_logs(link) {
            sleep(began.elapsed().clamp(PAUSE_MIN, PAUSE_MAX)).await;
            if older().await.is_some_and(|outline| outline.covers(newer)) {
                return true;
            }
        }
        false
    }

    async fn exchange_differences(
        &self,
        link: &Peer,
        DifferingKey { key, is_left_out }: &DifferingKey,
        bytes: &AtomicUsize,
    ) -> Result<Remainder, PeerError> {
        let account = |pulled: &Pulled| {
            bytes.fetch_add(pulled.bytes.min(PACED_BYTES_LIMIT), Relaxed);
            if pulled.is_needed_elsewhere {
                self.offer_to_others(link, key);
            }
        };
        let Some(pulled) = self.pull_difference(link, key).await? else { return Ok(Remainder::Both) };
        account(&pulled);
        if *is_left_out || self.replica.store.version_at(key.at) == Some(pulled.version) {
            return Ok(Remainder::Neither);
        }
        let request = PullDifference(key.name.clone());
        let Some(pulled) = request.send(link, PULL_TIMEOUT).await? else { return Ok(Remainder::Mine) };
        account(&pulled);
        self.replica.counters.sync_entries_sent.add(1);
        Ok(Remainder::Neither)
    }

    /// Merges the peer's copy of a key. Returns `None` if it must be sent whole.
    async fn pull_difference(&self, link: &Peer, key: &ReadKey) -> Result<Option<Pulled>, PeerError> {
        let replica = &self.replica;
        let _transfer = replica.progress().begin_transfer(Instant::now());
        let asked = replica.store.compared.next_number();
        let bytes = &AtomicUsize::new(0);
        let ask = |request| async move {
            let (reply, size) = SyncDifference(request).transfer_counted(link, SYNC_STALL_TIMEOUT).await?;
            bytes.fetch_add(size, Relaxed);
            Ok(reply)
        };
        let PeerCopy { clock, positions, state } = self.reads.reconstruct(&key.name, ask).await?;
        let Some(theirs) = state else { return Ok(None) };
        let mut pulled =
            Pulled { version: theirs.version(), is_needed_elsewhere: false, bytes: bytes.load(Relaxed) };

        // Merging deltas that are on their way would end this node's baseline, and cause another comparison.
        if let Some(positions) = &positions {
            self.reads.await_positions(positions, key.at.slot, Instant::now() + SYNC_STALL_TIMEOUT).await;
        }
        let sender = EntrySender { actor: actor_of(link), read: clock };
        let entries = [(key.name.clone(), theirs)];
        replica.units.await_writers(sender.actor, &entries).await;
        let _pinned = replica.load_for_merge(&entries).await;
        if replica.is_stale(clock) {
            return Err(PeerError::Protocol(STALE));
        }
        if replica.store.version_at(key.at) != Some(pulled.version) {
            let forward = |_: &Bytes| pulled.is_needed_elsewhere = true;
            let taken = worker::occupy(|| merge_with(replica, sender, entries.into_iter(), forward));
            if taken.refused.is_some() || !taken.gone.is_empty() {
                return Ok(None);
            }
        }
        if let Some(positions) = positions.filter(|_| replica.store.slots.serves_slot(key.at.slot.into())) {
            self.reads.note_compared(key, sender.actor, positions.comparison(asked));
        }
        Ok(Some(pulled))
    }

    /// Lets the owners other than `link` pull a key. Those that cannot are sent all of it.
    fn offer_to_others(&self, link: &Peer, key: &ReadKey) {
        let holders = self.reads.holders_of(key);
        for peer in holders.into_iter().filter(|peer| peer.node() != link.node()) {
            let replica = Arc::clone(&self.replica);
            let request = PullDifference(key.name.clone());
            let permit = Arc::clone(&self.offers).try_acquire_owned();
            self.peers.spawn(async move {
                if permit.is_err() || !matches!(request.send(&peer, PULL_TIMEOUT).await, Ok(Some(_))) {
                    replica.fanout.enqueue_for(peer.node(), &request.0, None);
                }
            });
        }
    }
}

impl Serve<OutlineRequest> for SyncService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        OutlineRequest(keys): OutlineRequest,
    ) -> Result<<OutlineRequest as Rpc>::Reply, RequestRefused> {
        if keys.len() > OUTLINES_LIMIT {
            return Err(malformed("the request asks for too much"));
        }
        let outline = |key: &Bytes| Outline::for_peer(&self.replica, key, ActorId::new(from.incarnation));
        Ok(keys.iter().map(|key| (self.reads.positions_of(key), outline(key))).collect())
    }
}

impl Serve<SyncDifference> for SyncService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        SyncDifference(request): SyncDifference,
    ) -> Result<PeerCopy<Difference>, RequestRefused> {
        let link = self.peers.sender(from).map_err(unavailable)?;
        let reply = self.reads.difference(from, request);
        await_units(&self.replica, &from.node, Some(&link)).await.map_err(unavailable)?;
        Ok(reply)
    }
}

impl Serve<PullDifference> for SyncService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        PullDifference(name): PullDifference,
    ) -> Result<Option<Pulled>, RequestRefused> {
        let link = self.peers.sender(from).map_err(unavailable)?;
        let key = ReadKey { at: self.replica.store.position(&name), name };
        // A copy just below the size of the sender's is still worth completing.
        if self.replica.store.message_bytes_at(key.at) < LARGE_ENTRY_BYTES / 2 {
            return Ok(None);
        }
        self.pull_difference(&link, &key).await.map_err(unavailable)
    }
}
