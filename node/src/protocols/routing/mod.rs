//! Routing: chooses a primary for each slot, sends commands to it, and waits for their writes to replicate.
//!
//! A node sends no message of this service until it, or a peer, has a command to route.

mod abandoned;
mod availability;
mod barrier;
mod capability;
mod compressed;
mod election;
mod failover;
mod hold;
mod holders;
mod jobs;
mod lag;
mod links;
mod primaries;
mod receipts;
mod reign;
mod report;

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use rumour_transport::Peer;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use super::anti_entropy::SyncService;
use super::forwarding::ForwardingService;
use super::invalidation::InvalidationService;
use crate::base::lock_order::{Mutex, RwLock, rank};
use crate::protocols::peers::{Jobs, Peers};
pub(crate) use availability::AvailabilityQuery;
pub(crate) use capability::Capability;
pub(crate) use compressed::CompressedAnnouncement;
#[cfg(fuzzing)]
pub(crate) use election::Announcement;
pub(crate) use failover::PrimaryView;
pub(crate) use hold::Hold;
pub(crate) use holders::AwaitHolders;
pub(crate) use jobs::{
    CLAIM_PATIENCE, HOLD_LIMIT, Job, JobKind, JobResult, Primary, RoutedReply, RoutedRequest,
};
use primaries::Primaries;
pub(crate) use primaries::{Heartbeat, Mandate, MoveError};
pub(crate) use receipts::{JobId, LaneGuard, PassReceipts, RECEIPT_BYTES_LIMIT, Receipt};
pub(crate) use reign::{
    EnterReign, Reign, ReignDigests, ReignEntries, ReignQuery, ReignScoped, ReignVersions, Seal,
};
#[cfg(feature = "redis")]
pub(crate) use report::SeparatePrimaries;

/// A guard for commands that execute under one choice of primaries. A handover waits until it is dropped.
#[derive(Debug)]
pub(crate) struct TermGuard {
    _term: Arc<()>,
    /// Must be [confirmed](RoutingService::confirm) before a reply shows a write that is still being replicated.
    pub(crate) mandate: Mandate,
    /// Whether this node leads all slots, so that a batch need not ask for each.
    pub(crate) has_all_slots: bool,
}

pub(crate) struct RoutingService {
    peers: Arc<Peers>,
    sync: Arc<SyncService>,
    forwarding: Arc<ForwardingService>,
    is_active: AtomicBool,
    /// Whether this node has needed a primary.
    is_needed: AtomicBool,
    has_resigned: AtomicBool,
    state: RwLock<State, rank::Primaries>,
    /// Held while the surroundings are read and applied, so that older ones never replace newer ones.
    refreshing: Mutex<(), rank::ElectionInput>,
    /// Wakes the election task.
    wake: Notify,
    /// Notified when a primary may have changed.
    changed: Notify,
    /// The running sync sessions, by the peer's incarnation.
    sessions: Jobs<u64>,
    probes: Jobs<u64>,
    /// The running heartbeats, by the peer's incarnation and their period.
    heartbeats: Jobs<(u64, u64)>,
    majority_round_trip_us: AtomicU64,
    releases: Jobs<()>,
    view: watch::Sender<PrimaryView>,
    /// The number of batches of routed writes that this node has executed.
    writes: AtomicU64,
    counts: report::Counts,
    availability: Mutex<availability::Availability>,
    invalidation: Arc<InvalidationService>,
    barrier: barrier::BarrierState,
    /// When this node learned that the cluster needs primaries.
    first_election: OnceLock<Instant>,
    links: links::Links,
    receipts: receipts::Receipts,
    reigns: reign::Reigns,
}

struct State {
    primaries: Primaries,
    /// The connected members.
    connected: Arc<[Peer]>,
    term: Arc<()>,
    /// The earlier terms whose commands may still be running.
    ending: Vec<Weak<()>>,
}

impl RoutingService {
    pub(super) fn new(
        peers: &Arc<Peers>,
        sync: Arc<SyncService>,
        forwarding: Arc<ForwardingService>,
        invalidation: Arc<InvalidationService>,
    ) -> Self {
        let me = &peers.me;
        let replica = &peers.replica;
        let primaries = Primaries::new(
            me.node.clone(),
            me.incarnation,
            Capability::OWN,
            replica.partition,
            replica.clock.steady_ms(),
        );
        Self {
            peers: peers.clone(),
            sync,
            forwarding,
            is_active: AtomicBool::new(false),
            is_needed: AtomicBool::new(false),
            has_resigned: AtomicBool::new(false),
            state: RwLock::new(State {
                primaries,
                connected: Arc::default(),
                term: Arc::default(),
                ending: Vec::new(),
            }),
            refreshing: Mutex::default(),
            wake: Notify::new(),
            changed: Notify::new(),
            sessions: Jobs::default(),
            probes: Jobs::default(),
            heartbeats: Jobs::default(),
            majority_round_trip_us: AtomicU64::new(0),
            releases: Jobs::default(),
            view: watch::Sender::default(),
            writes: AtomicU64::new(0),
            counts: report::Counts::default(),
            availability: Mutex::default(),
            invalidation,
            barrier: barrier::BarrierState::default(),
            first_election: OnceLock::new(),
            links: links::Links::default(),
            receipts: receipts::Receipts::new(&peers.replica),
            reigns: reign::Reigns::new(replica),
        }
    }
}

/// Polls for a condition that holds after a moment, and gives up at the deadline.
async fn poll_until(deadline: Instant, holds: impl Fn() -> bool) {
    while !holds() && Instant::now() < deadline {
        sleep(Duration::from_millis(1)).await;
    }
}
