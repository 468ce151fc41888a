//! Engines without a network, for commands on strong keys and for tests.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rumour_crdt::{ActorId, DigestKey};
use rumour_transport::{NodeId, PeerInfo};
use tokio::sync::mpsc;

use super::Engine;
use crate::base::env::WallClock;
use crate::base::lock_order::RankedMutex;
use crate::base::partition::Partition;
use crate::base::route::Route;
use crate::cluster::configuration::{
    ClusterConfig, ClusterConfigSettings, Founding, LockSettings, SlotState,
};
use crate::cluster::lock_group::StrongPrefixes;
use crate::cluster::placement::{Replicas, Share};
use crate::protocols::Services;
use crate::protocols::peers::Peers;
use crate::replica::clock::NodeClock;
use crate::replica::config::Tuning;
use crate::replica::crdt_actors::CrdtActors;
use crate::replica::hyperloglog_estimates::Estimates;
use crate::replica::key_signals::KeySignals;
use crate::replica::loads::stale_values::StaleValues;
use crate::replica::loads::{Loads, Sources};
use crate::replica::namespace::{NamespaceSettings, Namespaces};
use crate::replica::outbox::Fanout;
use crate::replica::report::conflicts::ConflictLog;
use crate::replica::state::limits::WriteLimits;
use crate::replica::state::removal::Removals;
use crate::replica::store::{MemoryLimit, Store};
use crate::replica::{Phase, Replica, StatusSource};

impl Engine {
    /// Returns an engine whose services reach no peer.
    pub(crate) fn offline(replica: Arc<Replica>) -> Self {
        let node = replica.node.clone();
        let incarnation = replica.incarnation;
        let me = PeerInfo { node, incarnation, started_ms: 0, addr: ([127, 0, 0, 1], 0).into() };
        let tuning = Tuning::default();
        let rng = SmallRng::seed_from_u64(incarnation);
        let peers = Peers::new(me, Weak::new(), replica, tuning.suspicion, rng, None);
        Self::new(Services::new(Arc::new(peers), mpsc::channel(1).0, &tuning), None)
    }
}

#[cfg(fuzzing)]
impl Replica {
    pub(crate) fn offline(name: NodeId, wall: Arc<dyn WallClock>) -> Arc<Self> {
        offline_replica(name, 1, wall, OfflineSettings::default())
    }
}

#[derive(Clone, Copy)]
pub(super) struct OfflineSettings<'a> {
    pub(super) namespaces: &'a [NamespaceSettings],
    pub(super) limit: MemoryLimit,
    pub(super) whole_entry_bytes: usize,
}

impl Default for OfflineSettings<'_> {
    fn default() -> Self {
        Self {
            namespaces: &[],
            limit: MemoryLimit::default(),
            whole_entry_bytes: Tuning::default().whole_entry_bytes,
        }
    }
}

/// Returns a replica that owns every key and has no peers.
pub(super) fn offline_replica(
    name: NodeId,
    actor: u64,
    wall: Arc<dyn WallClock>,
    OfflineSettings { namespaces, limit, whole_entry_bytes }: OfflineSettings<'_>,
) -> Arc<Replica> {
    let counters = Arc::default();
    let namespaces = Arc::new(Namespaces::new(namespaces));
    let conflicts = ConflictLog::new(namespaces.clone(), tokio::sync::broadcast::channel(1).0);
    let me = Share {
        node: name.clone(),
        incarnation: actor,
        weight: std::num::NonZeroU16::MIN,
        zone: String::new(),
    };
    let rebalance_after = Tuning::default().rebalance_after;
    let founding = Founding::Others;
    let replicas = Replicas::All;
    let trial = std::time::Duration::ZERO;
    let settings = ClusterConfigSettings {
        founding,
        replicas,
        rebalance_after,
        trial,
        accept_loss_after: None,
        locks: LockSettings::default(),
    };
    let cluster = ClusterConfig::new(me, settings);
    let store = Store::new(name.clone(), ActorId::new(actor), DigestKey::new(&[7; 32]), None, limit);
    let state = Replica {
        conflicts,
        namespaces,
        strong: StrongPrefixes::default(),
        limits: WriteLimits::default(),
        node: name,
        incarnation: actor,
        clock: NodeClock::new(wall, ActorId::new(actor), 500, store.standstill().clone()),
        store,
        fanout: Fanout::new(10, whole_entry_bytes, Arc::clone(&counters)),
        counters,
        route: Route::Local,
        partition: Partition::Continue,
        phase: Phase::default(),
        tracer: None,
        status: StatusSource::new("offline".into()),
        event_log: crate::replica::report::events::EventLog::default(),
        invalidated: tokio::sync::Notify::new(),
        unswept: RankedMutex::default(),
        granted: Loads::default(),
        wanted: Loads::default(),
        subscriptions: Mutex::default(),
        shown: Arc::default(),
        stale: StaleValues::new(limit.bytes),
        near: None,
        attached: Vec::new(),
        sources: Sources::default(),
        tracked: Arc::default(),
        waiters: Arc::default(),
        crdt_actors: CrdtActors::new(ActorId::new(actor)),
        estimates: Estimates::default(),
        signals: KeySignals::default(),
        cluster: RankedMutex::new(cluster),
        slot_state: RankedMutex::new(SlotState::everything()),
        removals: Removals::default(),
        units: crate::replica::Units::default(),
        departing: RankedMutex::default(),
        filling: RankedMutex::default(),
        awaits_purges: false.into(),
        is_settling: false.into(),
        progress_changed: tokio::sync::Notify::new(),
        confirms: std::sync::atomic::AtomicBool::new(false),
        consistency_patience: Tuning::default().consistency_patience,
        handed: crate::replica::state::handed_keys::HandedKeys::default(),
        awaited: Mutex::default(),
    };
    state.phase.serve();
    let state = Arc::new(state);
    state.install_store_callbacks();
    state
}
