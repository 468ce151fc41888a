//! Load leases. The lease to load a key is granted by the first reachable owner of its slot, or else by the
//! first member.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rumour_crdt::{Hlc, Stamp};
use rumour_transport::{NodeId, Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use super::forwarding::ForwardingService;
use super::invalidation::InvalidationService;
use crate::base::lock_order::Mutex;
use crate::base::route::Route;
use crate::base::timeouts::{LAG_LIMIT, STALL_TIMEOUT};
use crate::cluster::gossip::MemberState;
use crate::cluster::slot::slot_of;
use crate::protocols::peers::{Peers, Rpc, Serve, VERSION_6, unavailable};
use crate::replica::Replica;
use crate::replica::loads::{IfBusy, Keep, Kept, Known, LoadDecision, LoadOutcome, StaleUse};

/// How long a caller waits for another caller's load before it checks again which node grants the lease and
/// whether a load is still running.
const WAIT_LIMIT: Duration = Duration::from_secs(2);
/// Additional time that a peer has to answer. A peer that misses it is skipped for `SKIP_DURATION`.
const ANSWER_TIMEOUT: Duration = LAG_LIMIT.saturating_mul(2);
const SKIP_DURATION: Duration = Duration::from_secs(10);
/// Timeout for the transfer of a loaded or stale value, which may be large.
const END_TIMEOUT: Duration = STALL_TIMEOUT.saturating_mul(3);
/// How often a loader that waits for the granter's reply checks whether the granter is suspect.
const SUSPICION_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Delay before retrying a peer that has too many waiting requests.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Maximum number of peer requests that wait on this node for another caller's load. Each occupies one of the
/// streams that all requests share.
const WAITING_LIMIT: usize = 256;

/// A request to the member that grants leases for loading a key from its source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LoadRequest {
    pub(crate) clock: Hlc,
    pub(crate) step: LoadStep,
}

/// The operation in a [`LoadRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LoadStep {
    /// Requests the lease to load `key`. `known` is the latest write that the sender knows, and `made_ms_ago`
    /// its age if the sender made it. If another load is running, `waits` and `stale` state whether the
    /// sender waits for its result or accepts a stale value. With `refreshes`, the sender has the value of
    /// `known` and is refreshing it.
    Ask { key: Bytes, known: Stamp, made_ms_ago: Option<u64>, waits: bool, stale: StaleUse, refreshes: bool },
    /// Renews the lease of a running load.
    Renew { number: u64 },
    /// Reports the outcome of a load and how long to cache it.
    End { number: u64, outcome: LoadOutcome, keep: Keep },
    /// Requests only the stale value of `key`. The reply is `Ended`, with `Stale` or `Lost`.
    Stale { key: Bytes, known: Stamp },
}

/// The response to a [`LoadRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LoadReply {
    /// Grants the lease. Later requests identify it by `number`.
    Load { number: u64 },
    /// Another load has finished, or the receiver already has the value.
    Ended(LoadOutcome),
    /// Another load is still running. The sender should repeat the request.
    Waits,
    /// Too many loads are running to track another. The sender loads without a lease.
    Full,
    /// Whether the lease was renewed.
    Noted(bool),
    /// Whether and how the loaded value was stored.
    Kept(Kept),
}

impl Rpc for LoadRequest {
    const KIND: u8 = 13;
    const SINCE: u16 = VERSION_6;
    type Reply = LoadReply;
}

/// A lease to load a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LoadGrant {
    /// The incarnation that granted the lease.
    pub(crate) by: u64,
    pub(crate) number: u64,
}

/// The result of a request for a load lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Asked {
    /// The caller should load the key. Without a grant, others may load it concurrently, and the value is not
    /// cached.
    Load(Option<LoadGrant>),
    Ended(LoadOutcome),
}

/// Requests load leases from the member that grants them, which may be this node, and grants them to peers.
pub(crate) struct LoadingService {
    peers: Arc<Peers>,
    replica: Arc<Replica>,
    invalidation: Arc<InvalidationService>,
    forwarding: Arc<ForwardingService>,
    /// The members that did not answer a lease request, and since when.
    silent_granters: Mutex<BTreeMap<u64, Instant>>,
    /// Limits the requests of peers that wait here for another load.
    load_waits: Semaphore,
}

impl LoadingService {
    pub(super) fn new(
        peers: &Arc<Peers>,
        invalidation: Arc<InvalidationService>,
        forwarding: Arc<ForwardingService>,
    ) -> Self {
        let replica = peers.replica.clone();
        let peers = peers.clone();
        Self {
            peers,
            replica,
            invalidation,
            forwarding,
            silent_granters: Mutex::default(),
            load_waits: Semaphore::new(WAITING_LIMIT),
        }
    }

    /// Reports the end of a load, and returns whether the value was cached. If so, this node's reads show it.
    pub(crate) fn end(
        self: Arc<Self>,
        key: Bytes,
        grant: LoadGrant,
        outcome: LoadOutcome,
        keep: Keep,
    ) -> BoxFuture<'static, Kept> {
        Box::pin(async move {
            let step = LoadStep::End { number: grant.number, outcome: outcome.clone(), keep };
            let Some(LoadReply::Kept(kept)) = self.report_load(grant, step).await else { return Kept::No };
            if kept == Kept::Yes
                && let Some(granter) = self.peers.by_incarnation(grant.by)
            {
                self.await_readable(&granter, &key, outcome.value()).await;
            }
            kept
        })
    }

    /// Waits until this node's reads of a key show the `value` that its granter has stored. The granter's reply
    /// overtakes its replication, so the next read would otherwise miss.
    async fn await_readable(&self, granter: &Peer, key: &[u8], value: Option<&Bytes>) {
        let replica = &self.replica;
        let route = replica.namespaces.now().route(key).unwrap_or(replica.route);
        if !replica.store.slots.serves(key) || route == Route::All {
            self.forwarding.await_spread_from(granter).await;
        } else if replica.stored_text(key).as_ref() != value {
            self.forwarding.await_writes_of(granter).await;
        }
    }

    /// Renews the lease of a running load.
    pub(crate) async fn renew(&self, grant: LoadGrant) {
        self.report_load(grant, LoadStep::Renew { number: grant.number }).await;
    }

    /// Ends the loads of a member that has become suspect, so that waiting callers take them over. A crashed
    /// member's connection and leases take much longer to time out.
    pub(crate) fn revoke_leases_of(&self, node: &NodeId) {
        let loader = self.peers.view.lock().incarnation(node);
        if loader.is_some_and(|loader| self.replica.loading.granted.gone(loader)) {
            self.peers.timer("loader-suspect");
        }
    }

    /// Waits until the member that granted a lease is suspect.
    pub(crate) async fn granter_suspected(&self, grant: LoadGrant) {
        loop {
            sleep(SUSPICION_CHECK_INTERVAL).await;
            let granter = self.peers.view.lock().peers().find(|member| member.incarnation == grant.by);
            if granter.is_some_and(|granter| granter.state == MemberState::Suspect) {
                return;
            }
        }
    }

    /// Waits until the key may be loaded or another caller has loaded it. Gives up once `asker` is dropped.
    pub(crate) fn ask_to_load<'a>(
        &'a self,
        key: Bytes,
        known: Known,
        if_busy: IfBusy,
        asker: Weak<()>,
    ) -> BoxFuture<'a, Asked> {
        Box::pin(async move {
            // The first request does not wait for a running load, so a missing reply means that the peer is
            // unreachable.
            let mut waits = false;
            let gives_up = known.refreshes || if_busy == IfBusy::Return;
            let stale_from = Instant::now() + self.replica.namespaces.now().loading(&key).stale_wait;
            while asker.strong_count() > 0 {
                // A stopped node has no peers and would wrongly consider itself the granter.
                if self.peers.stop.is_cancelled() {
                    return Asked::Load(None);
                }
                let left = stale_from.saturating_duration_since(Instant::now());
                let is_patient = known.stale == StaleUse::Later && !left.is_zero();
                let known = match known.stale {
                    StaleUse::Later if !is_patient => Known { stale: StaleUse::Now, ..known },
                    _ => known,
                };
                let Some(peer) = self.granter(&key) else {
                    match self.replica.loader().ask_to_load(
                        &key,
                        self.peers.me.incarnation,
                        known,
                        Instant::now(),
                    ) {
                        LoadDecision::Loads(number) => {
                            return Asked::Load(Some(LoadGrant { by: self.peers.me.incarnation, number }));
                        }
                        LoadDecision::Ended(outcome) => return Asked::Ended(outcome),
                        LoadDecision::Full => return Asked::Load(None),
                        LoadDecision::Later(after) => sleep(after).await,
                        LoadDecision::Waits(_) if gives_up => return Asked::Ended(LoadOutcome::Lost),
                        LoadDecision::Waits(outcome) => {
                            match awaited(outcome, if is_patient { left } else { WAIT_LIMIT }).await {
                                Some(LoadOutcome::Lost) | None => {}
                                Some(outcome) => return Asked::Ended(outcome),
                            }
                        }
                    }
                    continue;
                };
                let by = peer.info().incarnation;
                if known.stale != StaleUse::Never {
                    self.send_invalidations(&peer).await;
                }
                match self.request_load(&peer, asking(&key, known, waits)).await {
                    Some(LoadReply::Load { number }) => return Asked::Load(Some(LoadGrant { by, number })),
                    Some(LoadReply::Ended(LoadOutcome::Lost)) if !known.refreshes => {}
                    Some(LoadReply::Waits) if gives_up => return Asked::Ended(LoadOutcome::Lost),
                    Some(LoadReply::Waits) if is_patient => sleep(left.min(RETRY_DELAY)).await,
                    Some(LoadReply::Waits) if waits => sleep(RETRY_DELAY).await,
                    Some(LoadReply::Waits) => waits = true,
                    Some(LoadReply::Ended(LoadOutcome::Value(value))) => {
                        // Replication does not bring back a key that this node has evicted.
                        if waits
                            || !self.replica.store.slots.serves(&key)
                            || !self.replica.store.may_be_evicted(&key)
                        {
                            self.await_readable(&peer, &key, Some(&value)).await;
                        }
                        return Asked::Ended(LoadOutcome::Value(value));
                    }
                    Some(LoadReply::Ended(outcome)) => return Asked::Ended(outcome),
                    Some(LoadReply::Full) => return Asked::Load(None),
                    Some(LoadReply::Noted(_) | LoadReply::Kept(_)) | None => {
                        self.pass_over(by);
                        waits = false;
                    }
                }
            }
            Asked::Ended(LoadOutcome::Lost)
        })
    }

    /// Returns the stale value that the key's granter has, if that is a peer. Only owners keep stale values.
    pub(crate) async fn fetch_stale(&self, key: &Bytes) -> Option<Bytes> {
        let peer = self.granter(key)?;
        self.send_invalidations(&peer).await;
        let step = LoadStep::Stale { key: key.clone(), known: self.replica.newest(key) };
        match self.request_load(&peer, step).await? {
            LoadReply::Ended(LoadOutcome::Stale(value)) => Some(value),
            _ => None,
        }
    }

    /// Sends a peer the invalidations that it lacks, so that it does not return an invalidated value as stale.
    async fn send_invalidations(&self, peer: &Peer) {
        if !self.invalidation.has_acked_all(peer) {
            let _ = self.invalidation.send_all(peer).await;
        }
    }

    /// Skips a member that did not answer a lease request in time. The next member grants leases for a while.
    fn pass_over(&self, granter: u64) {
        if !self.peers.stop.is_cancelled() {
            self.peers.timer("granter-silent");
            self.silent_granters.lock().insert(granter, Instant::now());
        }
    }

    /// Returns the peer that grants the lease for `key`, or `None` if this node does.
    fn granter(&self, key: &[u8]) -> Option<Peer> {
        let silent: BTreeSet<u64> = {
            let mut silent = self.silent_granters.lock();
            silent.retain(|_, since| since.elapsed() < SKIP_DURATION);
            silent.keys().copied().collect()
        };
        let order = self.replica.cluster.lock().grant_order(slot_of(key));
        for incarnation in order.into_iter().filter(|incarnation| !silent.contains(incarnation)) {
            if incarnation == self.peers.me.incarnation {
                return None;
            }
            if let Some(peer) = self.peers.by_incarnation(incarnation) {
                return Some(peer);
            }
        }
        None
    }

    async fn request_load(&self, peer: &Peer, step: LoadStep) -> Option<LoadReply> {
        let request = LoadRequest { clock: self.replica.clock.send_time(), step };
        let limit = match &request.step {
            LoadStep::End { .. } | LoadStep::Stale { .. } => END_TIMEOUT,
            LoadStep::Ask { waits: true, .. } => WAIT_LIMIT + ANSWER_TIMEOUT + 3 * peer.rtt(),
            LoadStep::Ask { waits: false, .. } | LoadStep::Renew { .. } => ANSWER_TIMEOUT + 3 * peer.rtt(),
        };
        match request.send(peer, limit).await {
            Ok(reply) => Some(reply),
            Err(error) => {
                tracing::debug!(peer = %peer.node(), %error, "a member did not answer a request for a load lease");
                None
            }
        }
    }

    /// Reports the progress of a load to the node that granted the lease. If that node is gone, the lease is
    /// lost.
    async fn report_load(&self, grant: LoadGrant, step: LoadStep) -> Option<LoadReply> {
        if grant.by == self.peers.me.incarnation {
            return Some(self.answer_without_waiting(&self.peers.me, step));
        }
        let peer = self.peers.by_incarnation(grant.by)?;
        self.request_load(&peer, step).await
    }

    fn answer_without_waiting(&self, loader: &PeerInfo, step: LoadStep) -> LoadReply {
        let now = Instant::now();
        match step {
            LoadStep::Renew { number } => {
                LoadReply::Noted(self.replica.loading.granted.renew(number, loader.incarnation, now))
            }
            LoadStep::End { number, outcome, keep } => LoadReply::Kept(self.replica.loader().end_load(
                loader.incarnation,
                number,
                outcome,
                keep,
                now,
            )),
            LoadStep::Stale { key, known } => {
                let stale = self.replica.loader().stale_value(&key, known);
                LoadReply::Ended(stale.map_or(LoadOutcome::Lost, LoadOutcome::Stale))
            }
            LoadStep::Ask { .. } => LoadReply::Noted(false),
        }
    }

    /// Answers a member that requests, renews or ends a load lease.
    async fn handle_load_request(&self, from: &PeerInfo, request: LoadRequest) -> LoadReply {
        self.replica.follow(request.clock, Stamp::ZERO);
        let LoadStep::Ask { key, known, made_ms_ago, waits, stale, refreshes } = request.step else {
            return self.answer_without_waiting(from, request.step);
        };
        let ago = made_ms_ago.map(Duration::from_millis);
        let changed = ago.and_then(|ago| Instant::now().checked_sub(ago));
        let known = Known { write: known, changed, stale, refreshes };
        loop {
            match self.replica.loader().ask_to_load(&key, from.incarnation, known, Instant::now()) {
                LoadDecision::Loads(number) => return LoadReply::Load { number },
                LoadDecision::Ended(outcome) => return LoadReply::Ended(outcome),
                LoadDecision::Full => return LoadReply::Full,
                LoadDecision::Later(after) => sleep(after).await,
                LoadDecision::Waits(outcome) => {
                    return match self.load_waits.try_acquire() {
                        Ok(_permit) if waits => {
                            awaited(outcome, WAIT_LIMIT).await.map_or(LoadReply::Waits, LoadReply::Ended)
                        }
                        _ => LoadReply::Waits,
                    };
                }
            }
        }
    }
}

impl Serve<LoadRequest> for LoadingService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        request: LoadRequest,
    ) -> Result<LoadReply, RequestRefused> {
        if !self.replica.phase.is_serving() {
            return Err(unavailable("this node is not serving, so it grants no load leases"));
        }
        Ok(self.handle_load_request(from, request).await)
    }
}

fn asking(key: &Bytes, known: Known, waits: bool) -> LoadStep {
    let ago_ms = |changed: Instant| u64::try_from(changed.elapsed().as_millis()).unwrap_or(u64::MAX);
    let Known { write, changed, stale, refreshes } = known;
    let made_ms_ago = changed.map(ago_ms);
    LoadStep::Ask { key: key.clone(), known: write, made_ms_ago, waits, stale, refreshes }
}

/// Waits up to `limit` for the outcome of another caller's load.
async fn awaited(mut outcome: watch::Receiver<Option<LoadOutcome>>, limit: Duration) -> Option<LoadOutcome> {
    let ended = timeout(limit, outcome.wait_for(Option::is_some)).await;
    match ended {
        Ok(Ok(outcome)) => outcome.clone(),
        Ok(Err(_)) => Some(LoadOutcome::Lost),
        Err(_) => None,
    }
}
