//! The features that talk to peers. Each is one struct with its own state, messages and handlers, except
//! replication, which has one link per peer.

pub(crate) mod eviction;
pub(crate) mod invalidation;
pub(crate) mod loading;
pub(crate) mod locks;
pub(crate) mod rate_limits;
pub(crate) mod reads;
pub(crate) mod replication;
pub(crate) mod sync;
pub(crate) mod tracking;

use std::sync::Arc;

use eviction::EvictionService;
use rumour_transport::NodeId;
use tokio::sync::mpsc;
use tracking::TrackingService;

use crate::config::Tuning;
use crate::peers::Peers;
use crate::services::invalidation::InvalidationService;
use crate::services::loading::LoadingService;
use crate::services::locks::LockService;
use crate::services::rate_limits::RateLimitService;
use crate::services::reads::ReadService;
use crate::services::sync::SyncService;

/// The services of one node. Cloning shares them.
#[derive(Clone)]
pub(crate) struct Services {
    pub(crate) peers: Arc<Peers>,
    pub(crate) invalidation: Arc<InvalidationService>,
    pub(crate) reads: Arc<ReadService>,
    pub(crate) loading: Arc<LoadingService>,
    pub(crate) tracking: Arc<TrackingService>,
    pub(crate) sync: Arc<SyncService>,
    pub(crate) eviction: Arc<EvictionService>,
    pub(crate) locks: Arc<LockService>,
    pub(crate) rate_limits: Arc<RateLimitService>,
}

impl Services {
    /// `sync_kicks` receives the peers with which a session is due.
    pub(crate) fn new(peers: Arc<Peers>, sync_kicks: mpsc::Sender<NodeId>, tuning: &Tuning) -> Self {
        let invalidation = Arc::new(InvalidationService::new(&peers));
        let reads = Arc::new(ReadService::new(&peers, invalidation.clone()));
        Self {
            loading: Arc::new(LoadingService::new(&peers, invalidation.clone())),
            tracking: Arc::new(TrackingService::new(&peers, reads.clone())),
            sync: Arc::new(SyncService::new(&peers, invalidation.clone(), sync_kicks, tuning.sync_rate)),
            eviction: Arc::new(EvictionService::new(&peers)),
            locks: Arc::new(LockService::new(&peers, tuning.outbox_keys_limit)),
            rate_limits: Arc::new(RateLimitService::new(&peers)),
            peers,
            invalidation,
            reads,
        }
    }
}
