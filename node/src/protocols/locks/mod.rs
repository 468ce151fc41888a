//! Locks, elections, registers and strong keys, which one Raft group keeps for the whole cluster.
//!
//! The group exists only once a request has needed it. Until then this service runs no task and sends nothing.
//! `crate::cluster::lock_group` has the decisions. Here, `requests` and `claims` are any node's side, `serve` and `lead`
//! are the leader's, `timers` is every voter's, and `seat` and `recover` start and end generations.

mod claims;
mod lead;
mod messages;
mod raft;
mod recover;
mod report;
mod requests;
mod seat;
mod serve;
mod timers;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use rand::RngExt;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::base::lock_order::Mutex;
use crate::base::timeouts::LAG_LIMIT;
use crate::cluster::configuration::GroupView;
use crate::cluster::lock_group::attendance::Attendance;
use crate::cluster::lock_group::client::Client;
use crate::cluster::placement::GroupRecord;
use crate::protocols::peers::{PeerError, Peers, Rpc};
use crate::replica::report::events::Event;
pub(crate) use claims::{LockClaim, WantedLock};
use messages::{Ask, Probed, Reply, Sender};
pub(crate) use messages::{GroupRequest, RelayedRequest};
pub(crate) use raft::RaftRequest;
use raft::{CommitProgress, Failure};
pub(crate) use requests::PATIENCE;
use seat::Seat;

/// The interval at which a node looks after the group.
const TICK: Duration = Duration::from_millis(100);
/// The timeout of a small request.
const ASK_TIMEOUT: Duration = LAG_LIMIT.saturating_mul(6);
/// The longest time for which a request waits for a node that keeps answering probes.
const TRANSFER_LIMIT: Duration = Duration::from_secs(600);
/// The interval of those probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// The maximum number of applied entries that a voter keeps for followers that lag.
const LOG_ENTRIES_LIMIT: usize = 20_000;
/// The maximum number of reads in flight, which leaves streams for the cache's own requests.
const READS_LIMIT: usize = 32;

pub(crate) struct LockService {
    peers: Arc<Peers>,
    log_entries: u64,
    /// The record in the latest configuration.
    record: watch::Sender<Option<Arc<GroupRecord>>>,
    /// Notified when this node has a new amendment to propose.
    pub(crate) amended: Notify,
    has_tasks: AtomicBool,
    progress: Arc<CommitProgress>,

    client: Mutex<Client>,
    /// Notified when the client has a new operation to send.
    submitted: Notify,
    /// Notified when the client may have a new waiter.
    queued: Notify,
    /// The generation and the incarnation that last served this node.
    leader: Mutex<Option<Target>>,
    /// Held by the one task that searches for the leader.
    search: tokio::sync::Mutex<()>,
    reads: Semaphore,

    seat: Mutex<Seat>,
    /// Held while the Raft node is started or sealed.
    seat_change: tokio::sync::Mutex<()>,
    /// The nodes that are about to stop, which may include this one.
    retiring: Mutex<BTreeSet<u64>>,
    /// Since when readiness has waited for this node to become a voter. `None` until it is first checked.
    promotion: Mutex<Option<report::Promotion>>,
}

/// A voter in one generation of the group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Target {
    group: u64,
    node: u64,
    /// Whether the voter passes requests on to its leader.
    is_relay: bool,
}

impl Target {
    fn voter(group: u64, node: u64) -> Self {
        Self { group, node, is_relay: false }
    }

    fn relay(group: u64, node: u64) -> Self {
        Self { group, node, is_relay: true }
    }
}

impl LockService {
    /// `queue_limit` is the number of changes that this node queues for one peer.
    pub(crate) fn new(peers: &Arc<Peers>, queue_limit: usize) -> Self {
        Self {
            peers: peers.clone(),
            log_entries: queue_limit.clamp(1, LOG_ENTRIES_LIMIT) as u64,
            record: watch::Sender::default(),
            amended: Notify::new(),
            has_tasks: AtomicBool::new(false),
            progress: Arc::new(CommitProgress::new()),
            client: Mutex::default(),
            submitted: Notify::new(),
            queued: Notify::new(),
            leader: Mutex::default(),
            search: tokio::sync::Mutex::default(),
            reads: Semaphore::new(READS_LIMIT),
            seat: Mutex::default(),
            seat_change: tokio::sync::Mutex::default(),
            retiring: Mutex::default(),
            promotion: Mutex::default(),
        }
    }

    /// Follows the latest configuration and the peers' declarations. Returns the event of a recovery.
    pub(crate) fn handle_configuration(self: &Arc<Self>) -> Option<Event> {
        let (before, record) = {
            // The lock is held throughout, so that an older record never replaces a newer one.
            let cluster = self.peers.replica.cluster.lock();
            self.peers.replica.strong.set_disputed(cluster.disputed_prefixes());
            if self.record.borrow().as_deref() == cluster.group() {
                return None;
            }
            let record = cluster.group().cloned().map(Arc::new);
            (self.record.send_replace(record.clone()), record)
        };
        self.peers.trace_progress(format_args!("adopts the lock group {record:?}"));
        if before
            .as_ref()
            .is_some_and(|before| record.as_ref().is_none_or(|record| record.series != before.series))
        {
            let mut client = self.client.lock();
            client.release_all();
            client.drop_releases();
        }
        let record = record.filter(|record| before.as_ref().is_none_or(|before| before.id != record.id))?;
        self.progress.note();
        if !self.has_tasks.swap(true, Ordering::AcqRel) {
            self.peers.spawn(self.clone().group_loop());
            self.peers.spawn(self.clone().send_loop());
            self.peers.spawn(self.clone().poll_loop());
            self.peers.spawn(self.clone().relay_loop());
        }
        let before = before.filter(|before| before.series == record.series)?;
        let generation = record.generation;
        let is_complete = record.losses == before.losses;
        if is_complete {
            tracing::info!(generation, "the lock group has recovered all its state");
        } else {
            tracing::warn!(generation, "the lock group has lost its locks, and strong keys may be older");
        }
        Some(Event::LocksRecovered { generation, is_complete })
    }

    /// Looks after this node's part in the group for as long as there is one.
    async fn group_loop(self: Arc<Self>) {
        let mut records = self.record.subscribe();
        let mut watch = recover::Watch::default();
        let mut attendance = Attendance::default();
        loop {
            let record = records.borrow_and_update().clone();
            let voter = self.follow_record(record.as_deref()).await;
            if let Some(record) = &record {
                self.log_attendance(record, &mut attendance);
                if let Some(voter) = &voter {
                    self.inherit(record, voter).await;
                    self.lead(record, voter).await;
                }
                self.watch_progress(record, &mut watch).await;
            }
            // A new generation serves as soon as its leader has imported the state.
            let is_starting = voter.is_some_and(|voter| !voter.has_state()) && self.progress.is_recent();
            tokio::select! {
                biased;
                _ = records.changed() => {}
                () = sleep(if is_starting { TICK / 10 } else { TICK }), if record.is_some() => {}
            }
        }
    }

    fn record(&self) -> Option<Arc<GroupRecord>> {
        self.record.borrow().clone()
    }

    fn view(&self) -> GroupView {
        self.peers.replica.cluster.lock().group_view()
    }

    fn me(&self) -> u64 {
        self.peers.me.incarnation
    }

    fn random_id(&self) -> u64 {
        self.peers.rng.lock().random()
    }

    /// Proposes to replace the record `from` by `to`. Repeat the call until the record changes.
    fn amend(&self, from: Option<&GroupRecord>, to: Option<GroupRecord>) {
        if self.peers.replica.cluster.lock().amend_group(from, to) {
            self.amended.notify_one();
        }
    }

    /// Sends a request to a node, which may be this one.
    ///
    /// The future is boxed because Raft's futures are deeply nested, and would otherwise use up most of the
    /// recursion limit of a crate that awaits a register or a leader.
    fn call(
        self: &Arc<Self>,
        to: Target,
        ask: Ask,
        within: Duration,
    ) -> BoxFuture<'_, Result<Reply, Failure>> {
        Box::pin(async move {
            let sender = Sender::from(&self.peers.me);
            let reply = if to.node == self.me() {
                timeout(within, self.answer(&sender, to.group, ask)).await.unwrap_or(Reply::Unknown)
            } else if to.is_relay {
                self.send(to.node, RelayedRequest { sender, group: to.group, ask }, within).await
            } else {
                self.send(to.node, GroupRequest { group: to.group, to: to.node, ask }, within).await
            };
            match reply {
                Reply::Refused => Err(Failure::NotExecuted),
                Reply::Unknown => Err(Failure::Unknown),
                reply => Ok(reply),
            }
        })
    }

    async fn send(&self, to: u64, request: impl Rpc<Reply = Reply>, within: Duration) -> Reply {
        let Some(peer) = self.peers.by_incarnation(to) else { return Reply::Refused };
        request.send(&peer, within).await.unwrap_or_else(|error| match error {
            PeerError::Request(error) if !error.may_have_run() => Reply::Refused,
            PeerError::Unsupported(_) => Reply::Refused,
            _ => Reply::Unknown,
        })
    }

    /// Sends a request that may take long to cross the links. It fails once a probe of the node finds no state that
    /// `is_expected`.
    async fn call_while(
        self: &Arc<Self>,
        to: Target,
        ask: Ask,
        is_expected: fn(Probed) -> bool,
    ) -> Result<Reply, Failure> {
        let probes = async {
            sleep(PROBE_INTERVAL).await;
            while self.probe(to).await.is_some_and(is_expected) {
                sleep(PROBE_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            reply = self.call(to, ask, TRANSFER_LIMIT) => reply,
            () = probes => Err(Failure::Unknown),
        }
    }

    async fn probe(self: &Arc<Self>, voter: Target) -> Option<Probed> {
        let Ok(Reply::Probed(probed)) = self.call(voter, Ask::Probe, ASK_TIMEOUT).await else { return None };
        Some(probed)
    }
}

/// Returns a time far enough away that it never comes, if `wait` is longer.
fn after(began: Instant, wait: Duration) -> Instant {
    began + wait.min(Duration::from_secs(1 << 29))
}
