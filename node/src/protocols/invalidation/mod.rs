//! Sends invalidations to peers.
//!
//! A node sends each peer the invalidations in the order it received them, and before it sends that peer any
//! entries in a sync session or a remote read.

pub(crate) mod flush;
pub(crate) mod sweeper;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use rumour_crdt::{Hlc, Stamp};
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::base::consistency::{Consistency, Tally};
use crate::base::fault_points::Limit;
use crate::base::lock_order::Mutex;
use crate::base::timeouts::{BRIEF_WAIT, QUICK_REPLY_TIMEOUT, REPLY_TIMEOUT};
use crate::cluster::configuration::ConfigProgress;
use crate::protocols::peers::{PeerError, Peers, Rpc, Serve, VERSION_6, unavailable};
use crate::replica::Replica;
use crate::replica::error::CacheError;
use crate::replica::store::invalidations::{Invalidation, SendSchedule};

/// Maximum number of invalidations per request. Few of them are patterns or prefixes.
const INVALIDATIONS_PER_REQUEST: usize = 4096;
/// How long an invalidation that cannot succeed still waits, so that its error counts the owners that answer.
const TALLY_PATIENCE: Duration = BRIEF_WAIT;
/// Delay before retrying a peer that did not acknowledge its invalidations.
const RESEND_DELAY: Duration = Duration::from_secs(1);

/// For each incarnation, the number of the last invalidation that it acknowledged and its configuration
/// progress at that time.
type AcknowledgedByPeer = BTreeMap<u64, (u64, ConfigProgress)>;

/// Invalidations, in the order in which the sender recorded them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Invalidated {
    pub(crate) clock: Hlc,
    pub(crate) invalidations: Vec<Invalidation>,
    /// Retired prefix and pattern invalidations, sent to a new peer. Updates to matching keys use them as
    /// their base stamp.
    pub(crate) floors: Vec<Invalidation>,
}

/// The response to [`Invalidated`]. The receiver now hides the invalidated values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InvalidationAck {
    pub(crate) clock: Hlc,
    /// The receiver's configuration progress after applying the invalidations.
    pub(crate) progress: ConfigProgress,
    /// Whether the receiver recorded all of them. Invalidations must be sent again if they are stamped too far
    /// in its future, or it may still start from a snapshot.
    pub(crate) complete: bool,
}

impl Rpc for Invalidated {
    const KIND: u8 = 14;
    const SINCE: u16 = VERSION_6;
    type Reply = InvalidationAck;
}

/// Sends this node's invalidations to its peers, and receives theirs.
pub(crate) struct InvalidationService {
    peers: Arc<Peers>,
    replica: Arc<Replica>,
    acknowledged: Mutex<AcknowledgedByPeer>,
    /// Notified when a peer has acknowledged more invalidations.
    acknowledged_changed: Notify,
    /// The last invalidation that a caller awaits at every peer. Otherwise, lite nodes send each other none.
    awaited_everywhere: AtomicU64,
}

impl InvalidationService {
    pub(super) fn new(peers: &Arc<Peers>) -> Self {
        Self {
            peers: peers.clone(),
            replica: peers.replica.clone(),
            acknowledged: Mutex::default(),
            acknowledged_changed: Notify::new(),
            awaited_everywhere: AtomicU64::new(0),
        }
    }

    /// Sends the invalidations to the sender of a request, before it is given entries that they may hide.
    pub(super) async fn send_before_reply(&self, from: &PeerInfo) -> Result<(), RequestRefused> {
        let is_behind = self.replica.remover().has_left_behind(rumour_crdt::ActorId::new(from.incarnation));
        if !self.replica.store.invalidations().has_any() && !is_behind {
            return Ok(());
        }
        self.send_all(&self.peers.sender(from).map_err(unavailable)?).await.map_err(unavailable)
    }

    /// Sends invalidations to each peer that lacks them, when the [`SendSchedule`] says so. One request to a peer is in flight at a time.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut schedule = SendSchedule::new(Instant::now());
        let mut sending = FuturesUnordered::new();
        let mut busy = BTreeSet::new();
        loop {
            // The future receives notifications from the moment it is created.
            let invalidated = self.replica.invalidated.notified();
            let wake_at = schedule.advance(self.replica.store.invalidations().backlog(), Instant::now());
            let peers = self.peers.connected();
            self.acknowledged
                .lock()
                .retain(|acknowledged, _| peers.iter().any(|peer| peer.info().incarnation == *acknowledged));
            for peer in peers {
                let due = if self.peers.exchanges_data_with(&peer) {
                    schedule.due()
                } else {
                    self.awaited_everywhere.load(SeqCst)
                };
                let is_due = self.lacks(&peer, due) && self.peers.is_met(peer.node());
                if is_due && busy.insert(peer.info().incarnation) {
                    sending.push(self.send_or_back_off(peer));
                }
            }
            tokio::select! {
                biased;
                Some(incarnation) = sending.next() => {
                    busy.remove(&incarnation);
                }
                () = invalidated => {}
                Some(()) = OptionFuture::from(wake_at.map(sleep_until)) => {}
            }
        }
    }

    /// Returns the peer's incarnation once it may be sent invalidations again.
    async fn send_or_back_off(&self, peer: Peer) -> u64 {
        let last = self.replica.store.invalidations().last();
        if let Err(error) = self.send_all(&peer).await {
            tracing::debug!(peer = %peer.node(), %error, "cannot send invalidations to a peer");
        }
        if self.lacks(&peer, last) {
            let _ = timeout(RESEND_DELAY, self.replica.invalidated.notified()).await;
        }
        peer.info().incarnation
    }

    /// Sends a peer the invalidations that it lacks, ahead of the schedule. Returns whether it acknowledged them in time.
    pub(crate) async fn bring_up_to_date(&self, peer: &Peer, deadline: Instant) -> bool {
        let last = self.replica.store.invalidations().last();
        if self.lacks(peer, last) {
            let _ = timeout_at(deadline, self.send_all(peer)).await;
        }
        !self.lacks(peer, last)
    }

    /// Sends the invalidations that wait for their batch, before the node stops.
    pub(crate) async fn flush_invalidations(&self) {
        let mut peers = self.peers.met();
        peers.retain(|peer| self.peers.exchanges_data_with(peer));
        let deadline = Instant::now() + QUICK_REPLY_TIMEOUT;
        join_all(
            peers.iter().map(|peer| self.peers.unless_silent(peer, self.bring_up_to_date(peer, deadline))),
        )
        .await;
    }

    /// Waits until the connected members have acknowledged the invalidations so far, or until the time is up.
    /// Concurrent callers share the requests.
    #[cfg(feature = "tower")]
    pub(crate) async fn await_connected(&self) {
        let last = self.replica.store.invalidations().last();
        let deadline = Instant::now() + QUICK_REPLY_TIMEOUT;
        self.replica.store.invalidations().mark_awaited(last);
        self.awaited_everywhere.fetch_max(last, SeqCst);
        self.replica.invalidated.notify_waiters();
        let peers = self.peers.met();
        join_all(
            peers.iter().map(|peer| self.peers.unless_silent(peer, self.await_peer(peer, last, deadline))),
        )
        .await;
    }

    #[cfg(feature = "tower")]
    async fn await_peer(&self, peer: &Peer, number: u64, deadline: Instant) {
        loop {
            // The future receives notifications from the moment it is created.
            let acked = self.acknowledged_changed.notified();
            if !peer.is_open() || !self.lacks(peer, number) || timeout_at(deadline, acked).await.is_err() {
                return;
            }
        }
    }

    /// Returns whether a peer has acknowledged all invalidations that this node knows.
    pub(crate) fn has_acked_all(&self, peer: &Peer) -> bool {
        !self.lacks(peer, self.replica.store.invalidations().last())
    }

    /// Whether a peer has yet to acknowledge an invalidation up to this number.
    fn lacks(&self, peer: &Peer, number: u64) -> bool {
        self.replica.store.invalidations().has_any() && self.acked_by(peer) < number
    }

    /// Returns the number of the last invalidation that a peer has acknowledged.
    pub(crate) fn acked_by(&self, peer: &Peer) -> u64 {
        self.acknowledged.lock().get(&peer.info().incarnation).map_or(0, |(number, _)| *number)
    }

    /// Sends a peer every invalidation that this node had at the call. Waiting for later ones too might never end.
    pub(crate) async fn send_all(&self, peer: &Peer) -> Result<(), PeerError> {
        if self.replica.remover().has_left_behind(crate::protocols::peers::actor_of(peer)) {
            self.replica.apply_local_invalidations(&self.replica.store.invalidations().take_owed());
        }
        let incarnation = peer.info().incarnation;
        let last = self.replica.store.invalidations().last();
        let is_new = !self.acknowledged.lock().contains_key(&incarnation);
        let mut floors = if is_new { self.replica.store.invalidations().floors() } else { Vec::new() };
        while self.lacks(peer, last) || !floors.is_empty() {
            let from = self.acked_by(peer);
            let limit =
                self.replica.store.fault_points().limit(Limit::Invalidations, INVALIDATIONS_PER_REQUEST);
            let (invalidations, number) = self.replica.store.invalidations().after(from, limit);
            let ack = self.send_invalidations(peer, invalidations, std::mem::take(&mut floors)).await?;
            if !ack.complete {
                // The peer's clock or another node's is wrong. The invalidations are resent later, and
                // callers do not wait for that.
                return Ok(());
            }
            let mut acknowledged = self.acknowledged.lock();
            let known = acknowledged.entry(incarnation).or_default();
            *known = (known.0.max(number), ack.progress);
            drop(acknowledged);
            self.acknowledged_changed.notify_waiters();
        }
        Ok(())
    }

    async fn send_invalidations(
        &self,
        peer: &Peer,
        invalidations: Vec<Invalidation>,
        floors: Vec<Invalidation>,
    ) -> Result<InvalidationAck, PeerError> {
        let request = Invalidated { clock: self.replica.clock.send_time(), invalidations, floors };
        let ack = request.transfer(peer, REPLY_TIMEOUT).await?;
        self.replica.follow(ack.clock, Stamp::ZERO);
        self.replica.reported(peer.info().incarnation, ack.progress, ack.clock);
        Ok(ack)
    }

    /// Advances this node's clock past the clocks of as many owners of each slot as `level` requires.
    pub(crate) fn advance_past_owner_clocks<'a>(
        &'a self,
        level: Consistency,
    ) -> BoxFuture<'a, Result<(), CacheError>> {
        Box::pin(async move {
            let patience = if self.may_reach(level, &BTreeMap::new()) {
                self.replica.consistency_patience
            } else {
                self.replica.consistency_patience.min(TALLY_PATIENCE)
            };
            let deadline = Instant::now() + patience;
            let peers = self.peers.connected_owners();
            let peers = peers.iter().filter(|peer| self.peers.is_met(peer.node()));
            let mut asking: FuturesUnordered<_> = peers
                .map(async |peer| {
                    (peer.info().incarnation, self.send_invalidations(peer, Vec::new(), Vec::new()).await)
                })
                .collect();
            let mut ack = BTreeMap::new();
            loop {
                let tally = self.tally_slots(level, &ack);
                if tally.is_reached() {
                    return Ok(());
                }
                match timeout_at(deadline, asking.next()).await {
                    Ok(Some((incarnation, answer))) => {
                        ack.extend(answer.ok().map(|answer| (incarnation, answer.progress)));
                    }
                    Ok(None) | Err(_) => {
                        self.replica.counters.no_quorum.add(1);
                        return Err(CacheError::NoQuorum { level, tally });
                    }
                }
            }
        })
    }

    /// Waits until as many owners of each slot as `level` requires have acknowledged the invalidations up to
    /// `number`.
    pub(crate) fn await_acked<'a>(
        &'a self,
        number: u64,
        level: Consistency,
    ) -> BoxFuture<'a, Result<(), CacheError>> {
        Box::pin(async move {
            let deadline = Instant::now() + self.replica.consistency_patience;
            self.replica.store.invalidations().mark_awaited(number);
            self.replica.invalidated.notify_waiters();
            loop {
                let acknowledged = self.acknowledged_changed.notified();
                let progress = self.replica.progress_changed.notified();
                tokio::pin!(acknowledged, progress);
                // Register before checking the tally, so that no notification is missed.
                acknowledged.as_mut().enable();
                progress.as_mut().enable();
                let by = self.holders_of(number);
                let tally = self.tally_slots(level, &by);
                if tally.is_reached() {
                    return Ok(());
                }
                let news = async {
                    tokio::select! {
                        biased;
                        () = acknowledged => {}
                        () = progress => {}
                    }
                };
                if !self.may_reach(level, &by) || timeout_at(deadline, news).await.is_err() {
                    self.replica.counters.unconfirmed.add(1);
                    return Err(CacheError::Unconfirmed { level, tally });
                }
            }
        })
    }

    /// Returns the incarnations that have acknowledged the invalidations up to `number`.
    fn holders_of(&self, number: u64) -> BTreeMap<u64, ConfigProgress> {
        let acknowledged = self.acknowledged.lock();
        let ack = acknowledged.iter().filter(|(_, (ack, _))| *ack >= number);
        ack.map(|(incarnation, (_, progress))| (*incarnation, *progress)).collect()
    }

    /// Returns whether these incarnations and the members that are not down may reach `level` in every slot.
    fn may_reach(&self, level: Consistency, by: &BTreeMap<u64, ConfigProgress>) -> bool {
        let cluster = self.replica.cluster.lock();
        !cluster.has_silent_members()
            || cluster.representative_slots().into_iter().all(|slot| cluster.may_acknowledge(level, slot, by))
    }

    /// Returns the tally of these incarnations for the slot that is furthest from reaching `level`.
    fn tally_slots(&self, level: Consistency, by: &BTreeMap<u64, ConfigProgress>) -> Tally {
        let steady_ms = self.replica.clock.steady_ms();
        let cluster = self.replica.cluster.lock();
        let slots = cluster.representative_slots();
        Tally::least(slots.into_iter().map(|slot| cluster.tally_write(level, slot, by, steady_ms)))
    }
}

impl Serve<Invalidated> for InvalidationService {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        acknowledged: Invalidated,
    ) -> Result<InvalidationAck, RequestRefused> {
        self.replica.follow(acknowledged.clock, Stamp::ZERO);
        // Those of a replaced primary must not hide the snapshot that this node may load.
        let complete = !self.replica.phase.is_start_open() && {
            self.replica
                .store
                .invalidations()
                .note_floors(acknowledged.floors, self.replica.clock.send_time());
            self.replica.receive_invalidations(acknowledged.invalidations)
        };
        let progress = self.replica.cluster.lock().progress();
        Ok(InvalidationAck { clock: self.replica.clock.send_time(), progress, complete })
    }
}
