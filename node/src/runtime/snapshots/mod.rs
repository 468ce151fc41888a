//! Snapshots in a running node:
//!
//! - `lead` coordinates a round, `round` is each node's part in it, and `write` writes the node's files,
//! - `cut_checks` verifies that those files split no unit,
//! - `start` finds out whether the cluster is running; if it is not, the nodes `load` the latest snapshot,
//! - `survivors` brings that snapshot into a running cluster that has missed it,
//! - `reigns` orders snapshots by the primaries under which they were taken,
//! - `location` checks the node's location, and marks the snapshots in it,
//! - `rewrite` restores keys of a snapshot into a running cluster.

mod at_stop;
mod cut_checks;
mod lead;
mod load;
mod location;
mod reigns;
mod rewrite;
mod round;
mod start;
mod survivors;
mod write;

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use rumour_crdt::Hlc;
use rumour_transport::{NodeId, Peer, PeerInfo, RequestRefused};
use tokio::sync::{OnceCell, Semaphore, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Runtime;
use crate::base::lock_order::{Mutex, rank};
use crate::base::timeouts::STALL_TIMEOUT;
use crate::protocols::Services;
use crate::protocols::peers::{Peers, Rpc, Serve, VERSION_6};
use crate::replica::Replica;
use crate::replica::config::Config;
use crate::replica::error::{CacheError, NodeError};
use crate::replica::snapshot::protocol::{Reply, Request};
use crate::replica::snapshot::{
    Activity, Archive, Progress, RestoreOptions, Restored, STORAGE_TIMEOUT, SnapshotError, SnapshotInfo,
    SnapshotReason, SnapshotStatus,
};

/// Timeout for a node's answer. It is longer than the timeout of the node's storage.
const ANSWER_TIMEOUT: Duration = STORAGE_TIMEOUT.saturating_add(STALL_TIMEOUT);
/// Time after which a node answers that it is still working.
const POLL: Duration = Duration::from_secs(1);

type Outcome<T> = Result<T, SnapshotError>;

/// Takes, loads and restores the snapshots of a node.
pub(super) struct Snapshots {
    peers: Arc<Peers>,
    replica: Arc<Replica>,
    services: Services,
    /// A start from a snapshot steers the node's join, and a failed one stops the node.
    runtime: Weak<Runtime>,
    /// `None` if the node has no location for snapshots.
    archive: Option<Archive>,
    cluster: String,
    status: Mutex<SnapshotStatus>,
    /// When this node joined the latest successful round, and when that round ended.
    latest_round: Mutex<Option<(Instant, Instant)>>,
    /// Like `latest_round`, but without rounds at a stop: their snapshots are not kept as long.
    latest_regular_round: Mutex<Option<(Instant, Instant)>>,
    /// When a member was last stopped while some slot had no live owner.
    slots_lost: Mutex<Option<Instant>>,
    round: Mutex<Option<round::SnapshotRound>, rank::SnapshotRound>,
    /// Held while this node leads a round. Each caller that waits for one has a clone.
    leading: Arc<tokio::sync::Mutex<()>>,
    /// Held while an operator restores a snapshot.
    restoring: Semaphore,
    /// See [`Manifest::origin`](crate::snapshot::Manifest::origin). Unset if the cluster started empty or no
    /// peer has reported the origin yet.
    origin: OnceLock<u64>,
    /// The [time](crate::snapshot::Manifest::until) of the snapshot that the cluster was founded from.
    loaded: OnceLock<Hlc>,
    /// Set once the snapshots from before the cluster's founding have been reviewed. None is removed earlier.
    reviewed: OnceCell<()>,
    /// See [`Self::record_completeness`].
    complete_until: Mutex<Hlc>,
    start: Mutex<start::Start, rank::SnapshotStart>,
    /// Cancelled once it is known where the node's data comes from.
    decided: CancellationToken,
}

impl Snapshots {
    pub(super) fn new(runtime: Weak<Runtime>, services: &Services, config: &Config) -> Self {
        let decided = CancellationToken::new();
        let mut status = SnapshotStatus::default();
        match &config.snapshots {
            Some(settings) => status.location = settings.storage.to_string(),
            None => decided.cancel(),
        }
        services.peers.replica.phase.set_start_open(!decided.is_cancelled());
        Self {
            peers: services.peers.clone(),
            replica: services.peers.replica.clone(),
            services: services.clone(),
            runtime,
            archive: config.snapshots.clone().map(Archive::new),
            cluster: config.cluster.to_string(),
            status: Mutex::new(status),
            latest_round: Mutex::default(),
            latest_regular_round: Mutex::default(),
            slots_lost: Mutex::default(),
            round: Mutex::default(),
            leading: Arc::default(),
            restoring: Semaphore::new(1),
            origin: OnceLock::new(),
            loaded: OnceLock::new(),
            reviewed: OnceCell::new(),
            complete_until: Mutex::default(),
            start: Mutex::default(),
            decided,
        }
    }

    pub(super) fn status(&self) -> Option<SnapshotStatus> {
        self.archive.as_ref()?;
        // Check this first, so that a caller that sees no progress also sees the round's result.
        let is_taken = Arc::strong_count(&self.leading) > 1 || self.round.lock().is_some();
        let mut status = self.status.lock().clone();
        if is_taken {
            status.progress.get_or_insert(Progress::new(Activity::Writing, 0, 1));
        }
        Some(status)
    }

    async fn round_ended(&self) {
        while self.round.lock().is_some() {
            sleep(POLL / 20).await;
        }
    }

    fn show(&self, activity: Activity, done: usize, total: usize) {
        self.status.lock().progress = Some(Progress::new(activity, done, total));
    }
}

/// A long-running task whose state a leader polls. Dropping the job cancels the task.
struct Job {
    outcome: watch::Receiver<Option<Outcome<Reply>>>,
}

impl Job {
    fn begin(
        snapshots: &Arc<Snapshots>,
        work: impl Future<Output = Outcome<Reply>> + Send + 'static,
    ) -> Self {
        let (done, outcome) = watch::channel(None);
        snapshots.peers.spawn(async move {
            tokio::select! {
                biased;
                () = done.closed() => {}
                outcome = work => drop(done.send_replace(Some(outcome))),
            }
        });
        Self { outcome }
    }

    fn poll(&self) -> impl Future<Output = Outcome<Reply>> + use<> {
        let mut outcome = self.outcome.clone();
        async move {
            match timeout(POLL, outcome.wait_for(Option::is_some)).await {
                Ok(ended) => ended.ok().and_then(|ended| ended.clone()).unwrap_or_else(|| Err(closed())),
                Err(_) => Ok(Reply::Working),
            }
        }
    }
}

/// A participant in a snapshot operation: a peer or this node.
#[derive(Clone)]
struct Party {
    node: NodeId,
    incarnation: u64,
    peer: Option<Peer>,
}

impl Party {
    fn unexpected_reply(&self) -> SnapshotError {
        SnapshotError::Unavailable(format!("{} sent a reply that does not match the request", self.node))
    }
}

impl Snapshots {
    /// Starts the snapshot tasks if snapshots are configured.
    pub(super) fn open(self: &Arc<Self>) {
        if self.archive.is_some() {
            self.peers.spawn(self.clone().start_task());
            self.peers.spawn(self.clone().review_task());
            self.peers.spawn(self.clone().schedule_loop());
        }
    }

    pub(super) fn start_snapshot(self: &Arc<Self>) -> BoxFuture<'static, Outcome<SnapshotInfo>> {
        let snapshots = self.clone();
        let asked = Instant::now();
        let waiting = self.leading.clone();
        self.detached(async move {
            let _waiting = waiting;
            snapshots.snapshot_after(asked, SnapshotReason::Regular, Duration::ZERO).await
        })
    }

    pub(super) fn start_restore(
        self: &Arc<Self>,
        options: RestoreOptions,
    ) -> BoxFuture<'static, Outcome<Restored>> {
        let snapshots = self.clone();
        self.detached(async move {
            snapshots.archive()?;
            let _restoring = snapshots.restoring.try_acquire().map_err(|_| SnapshotError::Busy)?;
            // A round ends by removing the oldest snapshot, which may be the one to restore. No new round can
            // begin now.
            snapshots.round_ended().await;
            let restored = if snapshots.awaits_snapshot() {
                snapshots.bootstrap_from(&options).await
            } else {
                snapshots.rewrite(&options).await
            };
            snapshots.status.lock().progress = None;
            restored
        })
    }

    pub(super) fn archive(&self) -> Outcome<&Archive> {
        self.archive
            .as_ref()
            .ok_or_else(|| SnapshotError::NotConfigured { node: self.peers.me.node.to_string() })
    }

    fn runtime(&self) -> Outcome<Arc<Runtime>> {
        self.runtime.upgrade().ok_or_else(closed)
    }

    /// Stops the node, unless it is gone already.
    fn fail(&self, error: SnapshotError) {
        if let Some(runtime) = self.runtime.upgrade() {
            runtime.fail(&NodeError::Snapshot(error));
        }
    }

    /// Runs `work` in its own task, which starts without waiting for the returned future to be polled.
    fn detached<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl Future<Output = Outcome<T>> + Send + 'static,
    ) -> BoxFuture<'static, Outcome<T>> {
        let (done, outcome) = oneshot::channel();
        self.peers.spawn(async move { _ = done.send(work.await) });
        Box::pin(async move { outcome.await.unwrap_or_else(|_| Err(closed())) })
    }

    /// Returns this node and all connected peers of its cluster, sorted by name.
    fn parties(&self) -> Vec<Party> {
        let party = |peer: Peer| Party {
            node: peer.node().clone(),
            incarnation: peer.info().incarnation,
            peer: Some(peer),
        };
        let mut parties = Vec::from_iter(self.peers.met_owners().into_iter().map(party));
        parties.push(self.own_party());
        parties.sort_by(|one, other| one.node.cmp(&other.node));
        parties
    }

    fn own_party(&self) -> Party {
        Party { node: self.peers.me.node.clone(), incarnation: self.peers.me.incarnation, peer: None }
    }

    async fn call_participant(self: &Arc<Self>, party: &Party, request: Request) -> Outcome<Reply> {
        match &party.peer {
            Some(peer) => ask(peer, &request).await,
            None => self.handle_snapshot_request(self.peers.me.incarnation, request).await,
        }
    }

    /// Answers a snapshot request from the incarnation `from`.
    async fn handle_snapshot_request(self: &Arc<Self>, from: u64, request: Request) -> Outcome<Reply> {
        match request {
            Request::Round(round, step) => self.record_failure(self.take_step(from, round, step).await),
            Request::State => Ok(Reply::State(self.start_state())),
            Request::Latest => {
                self.archive()?;
                Ok(Reply::Latest(self.status.lock().latest.as_ref().map(|latest| latest.began_ms)))
            }
            Request::Writers(id) => self.archive()?.writers(id).await.map(Reply::Writers),
            Request::Read { id, writer, number, offset } => {
                let range = offset..offset.saturating_add(load::PIECE_BYTES);
                self.archive()?.read_part(id, &writer, number, Some(range)).await.map(Reply::Read)
            }
            Request::Load(located, configuration) => self.load_for(*located, configuration)?.await,
            Request::Predecessor => {
                self.archive().map(|_| Reply::Predecessor(self.start.lock().writer.clone()))
            }
            Request::CompleteUntil => Ok(Reply::CompleteUntil(self.complete_until())),
            Request::LatestUnits => Ok(self.report_latest_units()),
            Request::Loaded => Ok(Reply::Loaded(self.loaded.get().copied())),
        }
    }
}

async fn ask(peer: &Peer, request: &Request) -> Outcome<Reply> {
    let node = peer.node();
    let reply = match request {
        Request::Read { .. } => request.transfer(peer, ANSWER_TIMEOUT).await,
        _ => request.send(peer, ANSWER_TIMEOUT).await,
    };
    match reply {
        Ok(Err(SnapshotError::Storage(problem))) => Err(SnapshotError::Storage(format!("{node} {problem}"))),
        Ok(outcome) => outcome,
        Err(error) => Err(SnapshotError::Unavailable(format!("{node} does not respond: {error}"))),
    }
}

impl Rpc for Request {
    const KIND: u8 = 20;
    const SINCE: u16 = VERSION_6;
    type Reply = Outcome<Reply>;
}

impl Serve<Request> for Snapshots {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        request: Request,
    ) -> Result<Outcome<Reply>, RequestRefused> {
        Ok(self.handle_snapshot_request(from.incarnation, request).await)
    }
}

fn closed() -> SnapshotError {
    SnapshotError::unavailable(CacheError::Closed)
}
