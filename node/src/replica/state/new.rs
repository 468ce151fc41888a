//! Builds a replica.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use rumour_crdt::{ActorId, DigestKey};
use rumour_transport::NodeId;
use tokio::sync::{Notify, broadcast};

use super::handed_keys::HandedKeys;
use super::limits::WriteLimits;
use super::loading::Loading;
use super::removal::Removals;
use super::{Near, Phase, Replica, StatusSource, Units};
use crate::base::counters::Counters;
use crate::base::env::{Observer, WallClock};
use crate::base::lock_order::Mutex;
use crate::base::memory_plan::MemoryPlan;
use crate::base::partition::Partition;
use crate::base::route::Route;
use crate::base::traces::Tracer;
use crate::cluster::configuration::{ClusterConfig, SlotState};
use crate::cluster::lock_group::StrongPrefixes;
use crate::replica::clock::NodeClock;
use crate::replica::config::Tuning;
use crate::replica::crdt_actors::CrdtActors;
use crate::replica::hyperloglog_estimates::Estimates;
use crate::replica::key_signals::KeySignals;
use crate::replica::namespace::{NamespaceSettings, Namespaces};
use crate::replica::outbox::Fanout;
use crate::replica::report::conflicts::ConflictLog;
use crate::replica::report::events::{EVENTS_LIMIT, EventLog};
use crate::replica::source::AttachedSource;
use crate::replica::store::{MemoryLimit, Store};

/// The parts of a replica that have defaults.
#[derive(Default)]
pub(crate) struct ReplicaSettings<'a> {
    pub(crate) cluster_name: &'a str,
    pub(crate) namespaces: &'a [NamespaceSettings],
    pub(crate) sources: &'a [Arc<AttachedSource>],
    pub(crate) strong: StrongPrefixes,
    pub(crate) limits: WriteLimits,
    pub(crate) memory: MemoryLimit,
    pub(crate) memory_plan: MemoryPlan,
    pub(crate) near_bytes: u64,
    pub(crate) route: Route,
    pub(crate) partition: Partition,
    pub(crate) tuning: Tuning,
    pub(crate) tracer: Option<Tracer>,
    pub(crate) observer: Option<Arc<dyn Observer>>,
}

impl Replica {
    /// Returns an empty replica that holds every slot.
    pub(crate) fn new(
        node: NodeId,
        incarnation: u64,
        digest_key: DigestKey,
        wall: Arc<dyn WallClock>,
        cluster: ClusterConfig,
        settings: ReplicaSettings<'_>,
    ) -> Arc<Self> {
        let ReplicaSettings { memory, tuning, .. } = settings;
        let actor = ActorId::new(incarnation);
        let counters = Arc::new(Counters::default());
        let namespaces = Arc::new(Namespaces::new(settings.namespaces));
        let events = broadcast::channel(EVENTS_LIMIT).0;
        let conflicts = ConflictLog::new(namespaces.clone(), events.clone());
        conflicts.record_writer_name(actor, &node);
        let store = Store::new(node.clone(), actor, digest_key, settings.observer, memory);
        let max_skew_ms = u64::try_from(tuning.max_clock_skew.as_millis()).unwrap_or(u64::MAX);
        let clock = NodeClock::new(wall, actor, max_skew_ms, store.standstill().clone());
        store.progress().set_timeouts(&clock.timeouts);
        let tracked = Arc::default();
        let near_bytes = usize::try_from(settings.near_bytes).unwrap_or(usize::MAX);

        let replica = Arc::new(Self {
            node,
            incarnation,
            store,
            clock,
            fanout: Fanout::new(tuning.outbox_keys_limit, tuning.whole_entry_bytes, counters.clone()),
            units: Units::default(),
            counters,
            conflicts,
            namespaces,
            strong: settings.strong,
            limits: settings.limits,
            route: settings.route,
            partition: settings.partition,
            phase: Phase::default(),
            tracer: settings.tracer,
            status: StatusSource::new(settings.cluster_name.to_owned()),
            event_log: EventLog::new(events),
            invalidated: Notify::new(),
            unswept: Mutex::default(),
            loading: Loading::new(memory.bytes),
            near: (near_bytes > 0).then(|| Near::new(near_bytes, &tracked)),
            tracked,
            waiters: Arc::default(),
            signals: KeySignals::default(),
            crdt_actors: CrdtActors::new(actor),
            estimates: Estimates::default(),
            subscriptions: Mutex::default(),
            attached: settings.sources.to_vec(),
            cluster: Mutex::new(cluster),
            slot_state: Mutex::new(SlotState::everything()),
            removals: Removals::default(),
            departing: Mutex::default(),
            filling: Mutex::default(),
            progress_changed: Notify::new(),
            confirms: AtomicBool::new(false),
            consistency_patience: tuning.consistency_patience,
            handed: HandedKeys::default(),
            memory_plan: Mutex::default(),
        });
        replica.set_memory_plan(settings.memory_plan);
        replica.install_store_callbacks();
        replica
    }

    pub(crate) fn memory_plan(&self) -> MemoryPlan {
        *self.memory_plan.lock()
    }

    /// Adopts a plan, apart from its limit for entries.
    pub(crate) fn set_memory_plan(&self, plan: MemoryPlan) {
        *self.memory_plan.lock() = plan;
        self.store.set_command_bytes(plan.command);
        self.fanout.limit_bytes(plan.queues);
    }
}
