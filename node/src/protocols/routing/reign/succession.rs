//! Begins the reign of a primary that has a new lease and has caught up.
//!
//! 1. The participants *seal* themselves off from all other nodes, so that no further routed write can reach them.
//! 2. If their data differs, they sync. Each then has the whole state with which the reign begins.
//! 3. They enter the reign. The primary executes commands once a majority has, so every later primary learns of it.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use rumour_crdt::{Cell, Stamp};
use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

use super::state::{Electorate, Reign, ReignId};
use super::{RETRY_PAUSE, RoutingService, incarnations_of};
use crate::base::lite::is_lite;
use crate::base::timeouts::{LAG_LIMIT, STALL_TIMEOUT};
use crate::protocols::anti_entropy::Thoroughness;
use crate::protocols::peers::{PeerError, Rpc, Serve, VERSION_6, unavailable};

/// How long a step waits for the remaining members, beyond twice the time that a majority has taken.
const MEMBER_PATIENCE: Duration = LAG_LIMIT.saturating_mul(3);
/// How long a stranger is connected before a reign begins for its sake. The probes show by then whether it is late.
const STRANGER_DELAY: Duration = Duration::from_secs(1);

/// Makes a node disconnect all peers but the participants, and admit none until it enters the reign.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Seal {
    reign: Reign,
    participants: Vec<u64>,
}

/// A summary of a sealed node's data.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SealedData {
    /// `None` unless the node has all slots.
    root: Option<Cell>,
    flushed: Stamp,
    has_invalidations: bool,
}

impl Rpc for Seal {
    const KIND: u8 = 201;
    const SINCE: u16 = VERSION_6;
    // The receiver checks that it has admitted the sender, whose cluster state may still be under way.
    const MEMBERS_ONLY: bool = false;
    type Reply = SealedData;
}

/// Makes a node enter the reign for which it is sealed.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EnterReign(ReignId);

impl Rpc for EnterReign {
    const KIND: u8 = 202;
    const SINCE: u16 = VERSION_6;
    const MEMBERS_ONLY: bool = false;
    type Reply = ();
}

/// One step with each of some peers. `None` is a failure.
type Steps<'a, T> = FuturesUnordered<BoxFuture<'a, (Peer, Option<T>)>>;

fn steps<'a, T: 'a>(peers: &[Peer], step: impl Fn(Peer) -> BoxFuture<'a, Option<T>>) -> Steps<'a, T> {
    let start = |peer: Peer| step(peer.clone()).map(move |result| (peer, result)).boxed();
    peers.iter().cloned().map(start).collect()
}

impl RoutingService {
    /// Begins a reign if one is due. Must be called regularly.
    pub(in crate::protocols::routing) fn start_reign(self: &Arc<Self>) {
        if !self.reigns.is_enabled.load(SeqCst) {
            return;
        }
        let mut strangers = self.met_peers(true);
        // A late stranger would be left out, connect again, and interrupt the commands each time.
        strangers.retain(|peer| {
            peer.since().elapsed() >= STRANGER_DELAY
                && !self.state.read().primaries.is_late(peer.info().incarnation)
        });
        if (self.reigns.is_due() || !strangers.is_empty()) && self.lease_for_reign().is_some() {
            self.reigns.successions.spawn(&self.peers, (), self.clone().begin_reign());
        }
    }

    /// Returns the admitted peers that belong to this cluster.
    fn met_peers(&self, only_strangers: bool) -> Vec<Peer> {
        let circle = self.circle();
        let admitted = circle.admitted.iter().filter(|it| it.is_stranger || !only_strangers);
        let mut peers = Vec::from_iter(admitted.map(|it| it.peer.clone()));
        drop(circle);
        peers.retain(|peer| self.peers.is_met(peer.node()));
        peers
    }

    /// Returns the peers with which a reign should begin. A slow member would delay each step, so it rolls back
    /// afterwards instead. Strangers cannot do that, and no member can before the first reign.
    fn invited_peers(&self) -> Vec<Peer> {
        let peers = self.met_peers(false);
        let slow = self.slow_members();
        let quick = Vec::from_iter(peers.iter().filter(|peer| !slow.contains(peer.node())).cloned());
        let has_reign = self.circle().state.reign.is_some();
        let may_skip = has_reign && self.met_peers(true).is_empty() && self.form_majority(&quick);
        if may_skip { quick } else { peers }
    }

    /// Returns the number of this node's lease, if it is valid and the node has caught up under it.
    fn lease_for_reign(&self) -> Option<u64> {
        let state = self.state.read();
        let tenure = &state.primaries.tenure;
        let may_begin = self.reigns.begins_reigns
            && state.primaries.leads().is_all()
            && tenure.has_lease()
            && tenure.honours(tenure.mandate(), self.peers.replica.clock.steady_time());
        may_begin.then(|| self.reigns.lease.load(SeqCst))
    }

    async fn begin_reign(self: Arc<Self>) {
        let _turn = self.reigns.turn.lock().await;
        let Some(lease) = self.lease_for_reign() else { return };
        let Some((reign, former)) = self.propose_reign() else { return };
        // The reign's time orders it, and must therefore lie within the lease.
        if self.lease_for_reign() != Some(lease) {
            return;
        }
        let id = reign.id;
        let Some(participants) = self.prepare_reign(reign, former).await else {
            return self.abandon_seal(id);
        };
        if !self.enter_reign(id) {
            return;
        }

        let enter = |peer: Peer| async move { EnterReign(id).send(&peer, STALL_TIMEOUT).await.ok() }.boxed();
        let entered = self.gather(&participants, steps(&participants, enter)).await;
        let entered = Vec::from_iter(entered.into_iter().map(|(peer, ())| peer));
        let has_majority = self.form_majority(&entered);
        let mut circle = self.circle();
        if circle.state.latest().is_some_and(|latest| latest.id == id) {
            self.narrow_circle(&mut circle, &incarnations_of(&entered));
            if has_majority {
                self.reigns.reigning_lease.store(lease, SeqCst);
                self.changed.notify_waiters();
            }
        }
    }

    /// Returns a new reign of this node, and the primary of the one before.
    fn propose_reign(&self) -> Option<(Reign, Option<u64>)> {
        let replica = &self.peers.replica;
        let electorate = replica.cluster.lock().configuration().map(|configuration| Electorate {
            lineage: configuration.lineage(),
            generation: configuration.epoch().generation,
        })?;
        let now = replica.clock.send_time();
        let circle = self.circle();
        let former = circle.state.latest().map(|former| former.id.primary);
        Some((circle.state.propose(replica.incarnation, electorate, now), former))
    }

    /// Seals and syncs the connected peers, and starts again without those that fail. Returns the remaining ones, or
    /// `None` if they are too few.
    async fn prepare_reign(&self, reign: Reign, former: Option<u64>) -> Option<Vec<Peer>> {
        let me = self.peers.me.incarnation;
        let mut peers = self.invited_peers();
        while self.form_majority(&peers) {
            let mut participants = incarnations_of(&peers);
            participants.push(me);
            let request = &Seal { reign: reign.clone(), participants };
            self.seal(request, None).ok()?;
            let own = self.sealed_data().await.ok()?;
            let seal = |peer: Peer| async move { request.send(&peer, STALL_TIMEOUT).await.ok() }.boxed();
            let mut sealed = self.gather(&peers, steps(&peers, seal)).await;

            // Nodes without all slots are not synced, so they must have nothing that the others lack.
            let has_former = former.is_none_or(|former| request.participants.contains(&former));
            sealed.retain(|(peer, theirs)| {
                let has_no_flush = theirs.flushed <= own.flushed && !theirs.has_invalidations;
                theirs.root.is_some() || has_former || is_lite(peer.info().incarnation) && has_no_flush
            });
            let prepared = if sealed.len() == peers.len() {
                self.level(&own, sealed).await
            } else {
                sealed.into_iter().map(|(peer, _)| peer).collect()
            };
            if prepared.len() == peers.len() {
                return Some(peers);
            }
            peers = prepared;
        }
        None
    }

    /// Gives each sealed node the writes of all others. Returns those that have not failed.
    async fn level(&self, own: &SealedData, sealed: Vec<(Peer, SealedData)>) -> Vec<Peer> {
        let mut peers = Vec::new();
        let mut owners = Vec::new();
        let mut differs = false;
        for (peer, theirs) in sealed {
            if theirs.root.is_some() {
                differs |= theirs.root != own.root || theirs.flushed != own.flushed;
                owners.push(peer.info().incarnation);
            }
            peers.push(peer);
        }
        if !differs {
            return peers;
        }

        // The second pass delivers the writes that the first has collected.
        for _ in 0..owners.len().min(2) {
            let sync = |peer: Peer| {
                let is_owner = owners.contains(&peer.info().incarnation);
                async move { (!is_owner || self.sync_sealed(&peer).await).then_some(()) }.boxed()
            };
            let synced = self.gather(&peers, steps(&peers, sync)).await;
            peers = synced.into_iter().map(|(peer, ())| peer).collect();
        }
        peers
    }

    /// Syncs with a peer, including the large keys that follow by replication. Returns whether that succeeded.
    async fn sync_sealed(&self, peer: &Peer) -> bool {
        let deadline = Instant::now() + STALL_TIMEOUT;
        // Another session may be running.
        while !self.sync.sync_with(peer.node(), Thoroughness::Everything).await {
            if !peer.is_open() || Instant::now() >= deadline {
                return false;
            }
            sleep(RETRY_PAUSE).await;
        }
        let Some(tracker) = self.peers.replica.fanout.track_queued(peer.node()) else { return true };
        while !tracker.is_held_by(peer.info().incarnation) && peer.is_open() {
            let _ = timeout_at(Instant::now() + RETRY_PAUSE, tracker.held_by(peer.info().incarnation)).await;
        }
        peer.is_open()
    }

    /// Collects the results of the peers that succeed. Stops waiting for peers that are much slower than a majority.
    async fn gather<T>(&self, peers: &[Peer], mut running: Steps<'_, T>) -> Vec<(Peer, T)> {
        let began = Instant::now();
        let mut awaited = incarnations_of(peers);
        let mut succeeded = Vec::new();
        let mut results = Vec::new();
        let mut majority_took = None;
        loop {
            if majority_took.is_none() && self.form_majority(&succeeded) {
                majority_took = Some(began.elapsed());
            }
            let patience = if awaited.iter().copied().all(is_lite) { LAG_LIMIT } else { MEMBER_PATIENCE };
            let next = match majority_took {
                Some(took) => timeout_at(began + took * 2 + patience, running.next()).await.ok().flatten(),
                None => running.next().await,
            };
            let Some((peer, result)) = next else { return results };
            awaited.retain(|other| *other != peer.info().incarnation);
            if let Some(result) = result {
                succeeded.push(peer.clone());
                results.push((peer, result));
            }
        }
    }

    fn seal(&self, request: &Seal, sender: Option<&Peer>) -> Result<(), PeerError> {
        let mut circle = self.circle();
        if sender.is_some_and(|sender| !circle.has_admitted(sender)) {
            return Err(PeerError::Disconnected);
        }
        if !circle.state.seal(&request.reign) {
            return Err(PeerError::Protocol("a later reign has begun"));
        }
        self.narrow_circle(&mut circle, &request.participants);
        Ok(())
    }

    async fn sealed_data(&self) -> Result<SealedData, PeerError> {
        self.await_quiet().await?;
        let store = &self.peers.replica.store;
        Ok(SealedData {
            root: self.has_all_data().then(|| store.root_cell()),
            flushed: store.flushed(),
            has_invalidations: store.invalidations().has_any(),
        })
    }

    /// Returns whether this node was sealed for the reign, and has entered it.
    fn enter_reign(&self, id: ReignId) -> bool {
        let mut circle = self.circle();
        if !circle.state.enter(id) {
            return false;
        }
        for admitted in &mut circle.admitted {
            admitted.is_stranger = false;
            admitted.has_data |= admitted.peer.info().incarnation == id.primary;
        }
        true
    }

    /// Ends a seal whose primary has given up. Some participants may have entered the reign, so all must connect again.
    fn abandon_seal(&self, id: ReignId) {
        let mut circle = self.circle();
        if circle.state.is_sealed_for(id) {
            circle.state.sealed_for = None;
            self.narrow_circle(&mut circle, &[]);
        }
    }

    async fn watch_seal(self: Arc<Self>, primary: Peer, id: ReignId) {
        let is_sealed = || self.reigns.circle.lock().state.is_sealed_for(id);
        while primary.is_open() && is_sealed() {
            sleep(RETRY_PAUSE).await;
        }
        self.abandon_seal(id);
    }
}

impl Serve<Seal> for RoutingService {
    async fn serve(self: &Arc<Self>, from: &PeerInfo, request: Seal) -> Result<SealedData, RequestRefused> {
        let primary = self.peers.sender(from).map_err(unavailable)?;
        let id = request.reign.id;
        self.peers.replica.follow(id.began, Stamp::ZERO);
        self.seal(&request, Some(&primary)).map_err(unavailable)?;
        self.peers.spawn(self.clone().watch_seal(primary, id));
        self.sealed_data().await.map_err(unavailable)
    }
}

impl Serve<EnterReign> for RoutingService {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, EnterReign(id): EnterReign) -> Result<(), RequestRefused> {
        if self.enter_reign(id) { Ok(()) } else { Err(unavailable("this node is not sealed for that reign")) }
    }
}
