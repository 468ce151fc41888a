//! The conversations between nodes. [`replication`] sends each write to the other owners, [`anti_entropy`] repairs what
//! it has missed, and [`reads`] has quorum reads with read repair. The other protocols serve one feature each, and all
//! use the typed requests of [`peers`].
//!
//! Each protocol is one *service*, a struct with its own state, messages and handlers; replication has one link per
//! peer instead. No protocol knows a client, or stores a key anywhere but in the replica.

pub(crate) mod anti_entropy;
pub(crate) mod clients;
pub(crate) mod dropped_pops;
pub(crate) mod eviction;
pub(crate) mod forwarding;
pub(crate) mod inspection;
pub(crate) mod invalidation;
pub(crate) mod libraries;
pub(crate) mod loading;
pub(crate) mod locks;
#[cfg(feature = "scripts")]
pub(crate) mod long_scripts;
pub(crate) mod peers;
pub(crate) mod progress;
pub(crate) mod pubsub;
pub(crate) mod rate_limits;
pub(crate) mod reads;
pub(crate) mod removal;
pub(crate) mod replication;
mod rollback;
pub(crate) mod routing;
#[cfg_attr(not(feature = "scripts"), allow(dead_code, reason = "such a node only answers its peers"))]
pub(crate) mod scripts;
pub(crate) mod tracking;
pub(crate) mod waiting;

use std::sync::Arc;

use eviction::EvictionService;
use rumour_transport::NodeId;
use tokio::sync::mpsc;
use tracking::TrackingService;

use crate::base::execution_lock::ExecutionLock;
use crate::protocols::anti_entropy::SyncService;
use crate::protocols::clients::ClientService;
use crate::protocols::dropped_pops::DroppedPops;
use crate::protocols::forwarding::ForwardingService;
use crate::protocols::invalidation::InvalidationService;
use crate::protocols::libraries::LibraryService;
use crate::protocols::loading::LoadingService;
use crate::protocols::locks::LockService;
#[cfg(feature = "scripts")]
use crate::protocols::long_scripts::LongScriptService;
use crate::protocols::peers::Peers;
use crate::protocols::progress::ProgressService;
use crate::protocols::pubsub::PubSubService;
use crate::protocols::rate_limits::RateLimitService;
use crate::protocols::reads::ReadService;
use crate::protocols::removal::RemovalService;
use crate::protocols::routing::RoutingService;
use crate::protocols::scripts::ScriptService;
use crate::protocols::waiting::WaitingService;
use crate::replica::config::Tuning;
use crate::replica::update_turns::UpdateTurns;

/// The services of one node. Cloning shares them.
#[derive(Clone)]
pub(crate) struct Services {
    pub(crate) peers: Arc<Peers>,
    pub(crate) invalidation: Arc<InvalidationService>,
    pub(crate) reads: Arc<ReadService>,
    pub(crate) loading: Arc<LoadingService>,
    pub(crate) tracking: Arc<TrackingService>,
    pub(crate) sync: Arc<SyncService>,
    pub(crate) forwarding: Arc<ForwardingService>,
    pub(crate) progress: Arc<ProgressService>,
    pub(crate) removal: Arc<RemovalService>,
    pub(crate) eviction: Arc<EvictionService>,
    pub(crate) locks: Arc<LockService>,
    pub(crate) rate_limits: Arc<RateLimitService>,
    pub(crate) routing: Arc<RoutingService>,
    pub(crate) pubsub: Arc<PubSubService>,
    pub(crate) waiting: Arc<WaitingService>,
    pub(crate) dropped_pops: DroppedPops,
    pub(crate) update_turns: Arc<UpdateTurns>,
    pub(crate) scripts: Arc<ScriptService>,
    pub(crate) libraries: Arc<LibraryService>,
    #[cfg(feature = "scripts")]
    pub(crate) long_scripts: Arc<LongScriptService>,
    pub(crate) clients: Arc<ClientService>,
    pub(crate) execution_lock: Arc<ExecutionLock>,
}

impl Services {
    /// `sync_kicks` receives the peers with which a session is due.
    pub(crate) fn new(peers: Arc<Peers>, sync_kicks: mpsc::Sender<NodeId>, tuning: &Tuning) -> Self {
        let invalidation = Arc::new(InvalidationService::new(&peers));
        let reads = Arc::new(ReadService::new(&peers, invalidation.clone()));
        let sync = Arc::new(SyncService::new(
            &peers,
            invalidation.clone(),
            reads.clone(),
            sync_kicks,
            tuning.sync_rate,
        ));
        let forwarding = ForwardingService::new(&peers, invalidation.clone(), reads.clone());
        let progress = Arc::new(ProgressService::new(&peers, invalidation.clone()));
        let routing =
            Arc::new(RoutingService::new(&peers, sync.clone(), forwarding.clone(), invalidation.clone()));
        Self {
            pubsub: Arc::new(PubSubService::new(&peers, routing.clone())),
            waiting: Arc::new(WaitingService::new(&peers, routing.clone())),
            dropped_pops: DroppedPops::default(),
            update_turns: Arc::default(),
            scripts: Arc::new(ScriptService::new(&peers)),
            libraries: Arc::new(LibraryService::new(&peers)),
            #[cfg(feature = "scripts")]
            long_scripts: Arc::new(LongScriptService::new(&peers)),
            clients: Arc::new(ClientService::new(&peers)),
            routing,
            execution_lock: Arc::new(ExecutionLock::new(peers.replica.clone())),
            loading: Arc::new(LoadingService::new(&peers, invalidation.clone(), forwarding.clone())),
            tracking: Arc::new(TrackingService::new(&peers, reads.clone())),
            removal: Arc::new(RemovalService::new(
                &peers,
                invalidation.clone(),
                progress.clone(),
                sync.clone(),
                tuning.tombstones_limit,
            )),
            eviction: Arc::new(EvictionService::new(&peers, progress.clone(), sync.clone())),
            locks: Arc::new(LockService::new(&peers, tuning.outbox_keys_limit)),
            rate_limits: Arc::new(RateLimitService::new(&peers)),
            peers,
            invalidation,
            reads,
            forwarding,
            progress,
            sync,
        }
    }
}
