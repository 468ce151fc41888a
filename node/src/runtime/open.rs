//! Starting a node: identity, socket, gossip, tasks.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumour_crdt::{ActorId, DigestKey};
use rumour_transport::{Binding, Transport, TransportConfig};
use tokio::sync::{Notify, broadcast, mpsc, watch};

use super::handler::Inbox;
use super::snapshots::Snapshots;
use super::write_behind::check_sources;
use super::{Outcome, Runtime, Seed, certificate};
use crate::base::counters::Counters;
use crate::base::env::Environment;
use crate::base::lite::new_incarnation;
use crate::base::lock_order::RankedMutex;
use crate::base::timeouts::COVERED_SKEW_MAX;
use crate::base::traces::Tracer;
use crate::cluster::configuration::{ClusterConfig, ClusterConfigSettings, Founding, SlotState};
use crate::cluster::gossip::{GossipTransport, Joining, Reported, SendGossip, facts, gossip_config};
use crate::cluster::lock_group::StrongPrefixes;
use crate::cluster::placement::Share;
use crate::protocols::Services;
use crate::protocols::invalidation::sweeper::Sweeper;
use crate::protocols::peers::{Jobs, Peers};
use crate::replica::clock::NodeClock;
use crate::replica::config::Config;
use crate::replica::crdt_actors::CrdtActors;
use crate::replica::error::NodeError;
use crate::replica::hyperloglog_estimates::Estimates;
use crate::replica::key_signals::KeySignals;
use crate::replica::loads::stale_values::StaleValues;
use crate::replica::loads::{Loads, Sources};
use crate::replica::namespace::{NamespaceSettings, Namespaces};
use crate::replica::outbox::Fanout;
use crate::replica::report::conflicts::ConflictLog;
use crate::replica::report::events::{EVENTS_LIMIT, Event, EventLog};
use crate::replica::state::handed_keys::HandedKeys;
use crate::replica::state::limits::WriteLimits;
use crate::replica::state::removal::Removals;
use crate::replica::store::Store;
use crate::replica::{Near, Phase, Replica, StatusSource};

/// Maximum number of queued gossip messages. Further messages are dropped, as datagrams may be.
const GOSSIP_INBOX_LIMIT: usize = 1024;
/// How long a new node must stay up before it becomes a member. A shorter `rebalance_after` takes precedence.
const PROBATION: Duration = Duration::from_secs(30);
/// Maximum number of sync sessions that are requested but not started.
const PENDING_SYNCS_LIMIT: usize = 64;

impl Runtime {
    /// Opens the peer port and starts all tasks.
    pub(crate) async fn launch(config: Config, environment: Environment) -> Result<Arc<Self>, NodeError> {
        let mut rng = match environment.seed {
            Some(seed) => SmallRng::seed_from_u64(seed),
            None => rand::make_rng(),
        };
        let incarnation = new_incarnation(rng.random(), config.owns_nothing);
        let started_ms = environment.wall.now_ms();
        let identity = certificate::identity(&config.credentials, &config.name, incarnation)?;
        let expiry = certificate::expiry(&config.credentials, &identity);
        let digest_key = DigestKey::new(&identity.digest_secret());
        let binding = environment.binding.clone().unwrap_or(Binding::Udp(config.listen));
        let advertise = advertised(&config);
        let transport_config = TransportConfig::new(identity, config.cluster.clone(), advertise, binding)
            .started(incarnation, started_ms);
        check_sources(&config.sources).await?;
        let disk = match &config.disk {
            Some(settings) => Some(Arc::new(settings.open().await.map_err(NodeError::Disk)?)),
            None => None,
        };
        let inbox = Arc::new(Inbox::default());
        let transport = Transport::open_with(transport_config, config.network, inbox.clone())
            .map_err(|error| NodeError::Transport(error.to_string()))?;

        let me = transport.info().clone();
        let transport = Arc::new(transport);
        let (gossip_in, gossip_out) = mpsc::channel(GOSSIP_INBOX_LIMIT);
        let (sync_kicks, kicked) = mpsc::channel(PENDING_SYNCS_LIMIT);
        let events = broadcast::channel(EVENTS_LIMIT).0;
        let replica = replica(&config, &environment, digest_key, incarnation, events.clone());
        let peers = Arc::new(Peers::new(
            me.clone(),
            Arc::downgrade(&transport),
            replica.clone(),
            config.tuning.suspicion,
            rng,
            environment.observer,
        ));
        let seeds: Vec<Seed> = config.seeds.iter().map(|text| Seed::new(text)).collect();
        let seed_addrs = Vec::from_iter(seeds.iter().flat_map(|seed| seed.addrs.lock().clone()));
        let runtime = Arc::new(Self {
            to_forget: Mutex::default(),
            joining: Mutex::new(Joining::new(seed_addrs, peers.started, config.tuning.join_patience)),
            me,
            replica,
            services: Services::new(peers.clone(), sync_kicks, &config.tuning),
            peers,
            seeds,
            transport,
            certificate: Mutex::new(expiry),
            gossip: OnceLock::new(),
            gossip_in,
            gossip_bytes: AtomicUsize::new(0),
            seed_wait: Mutex::default(),
            dial_plan: Mutex::default(),
            own_addrs: Mutex::default(),
            serving_peers: Mutex::default(),
            draining: Jobs::default(),
            engine: OnceLock::new(),
            #[cfg(feature = "redis")]
            answerer: OnceLock::new(),
            snapshots: config.snapshots.map(|settings| Snapshots::new(settings, config.cluster.to_string())),
            events,
            outcome: watch::channel(Outcome::Joining).0,
            progress: Notify::new(),
            tuning: config.tuning,
            handover_timeout: config.handover_timeout,
        });
        runtime.services.pubsub.start_with_events(config.keyspace_events);
        if let Some(disk) = disk {
            runtime.replica.store.set_disk_tier(disk.clone());
            runtime.peers.spawn(disk.write_loop());
        }
        inbox.connect(&runtime);
        runtime.start_gossip(config.cluster.as_str(), gossip_out).await?;
        runtime.peers.spawn(runtime.clone().members_loop());
        runtime.peers.spawn(runtime.clone().seed_loop());
        runtime.peers.spawn(runtime.clone().dial_loop());
        runtime.peers.spawn(runtime.clone().sync_loop(kicked));
        runtime.peers.spawn(runtime.clone().clock_loop());
        runtime.peers.spawn(runtime.clone().configuration_loop());
        runtime.peers.spawn(runtime.clone().expiry_loop());
        runtime.peers.spawn(runtime.clone().garbage_loop());
        runtime.peers.spawn(runtime.services.routing.clone().detect_pauses());
        runtime.peers.spawn(runtime.clone().removal_loop());
        runtime.peers.spawn(runtime.clone().spent_shares_loop());
        runtime.peers.spawn(runtime.clone().namespace_limits_loop());
        runtime.peers.spawn(runtime.clone().departed_peers_loop());
        runtime.peers.spawn(runtime.services.eviction.clone().run(runtime.clone()));
        runtime.peers.spawn(runtime.clone().foreign_copies_loop());
        runtime.peers.spawn(Sweeper::new(runtime.replica.clone()).run());
        runtime.peers.spawn(runtime.services.invalidation.clone().run());
        runtime.peers.spawn(runtime.services.pubsub.clone().watch_unlinked_senders());
        runtime.peers.spawn(runtime.services.rate_limits.clone().run());
        runtime.peers.spawn(runtime.clone().join_task());
        runtime.peers.spawn(runtime.clone().warm_task());
        runtime.open_sources();
        runtime.open_snapshots();
        if runtime.certificate.lock().is_some() {
            runtime.peers.spawn(runtime.clone().certificate_loop());
        }
        Ok(runtime)
    }

    async fn start_gossip(
        self: &Arc<Self>,
        cluster: &str,
        incoming: mpsc::Receiver<(SocketAddr, Bytes)>,
    ) -> Result<(), NodeError> {
        let runtime = Arc::downgrade(self);
        let send: SendGossip = Arc::new(move |to, message| {
            if let Some(runtime) = runtime.upgrade()
                && let Some(peer) = runtime.transport.peer_at(to)
                && runtime.peers.shares_addresses_with(peer.node())
            {
                peer.gossip(message);
            }
        });
        let transport = GossipTransport::new(&self.me, send, incoming, self.replica.counters.clone());
        let config = gossip_config(&self.me, cluster, self.tuning.gossip_interval);
        let facts = facts(Reported::Joining, self.me.started_ms);
        let handle =
            transport.spawn(config, facts).await.map_err(|error| NodeError::Gossip(error.to_string()))?;
        // Set once, here.
        let _ = self.gossip.set(handle);
        Ok(())
    }
}

fn replica(
    config: &Config,
    environment: &Environment,
    digest_key: DigestKey,
    incarnation: u64,
    events: broadcast::Sender<Event>,
) -> Arc<Replica> {
    let counters = Arc::new(Counters::default());
    let max_skew_ms = u64::try_from(config.tuning.max_clock_skew.as_millis()).unwrap_or(u64::MAX);
    if config.tuning.max_clock_skew > COVERED_SKEW_MAX {
        tracing::warn!(
            "max_clock_skew exceeds what timeouts allow for: keep clocks within {COVERED_SKEW_MAX:?}"
        );
    }
    config.namespaces.iter().for_each(NamespaceSettings::warn_about_prefix);
    let namespaces = Arc::new(Namespaces::new(&config.namespaces));
    let conflicts = ConflictLog::new(namespaces.clone(), events);
    conflicts.record_writer_name(ActorId::new(incarnation), &config.name);
    let tracked = Arc::default();
    let actor = ActorId::new(incarnation);
    let store =
        Store::new(config.name.clone(), actor, digest_key, environment.observer.clone(), config.memory);
    let clock = NodeClock::new(environment.wall.clone(), actor, max_skew_ms, store.standstill().clone());
    store.progress().set_timeouts(&clock.timeouts);
    let replica = Arc::new(Replica {
        conflicts,
        namespaces,
        strong: StrongPrefixes::new(&config.locks.declared.strong),
        limits: WriteLimits::new(config.value_bytes, config.collection_bytes),
        node: config.name.clone(),
        incarnation,
        clock,
        store,
        fanout: Fanout::new(
            config.tuning.outbox_keys_limit,
            config.tuning.whole_entry_bytes,
            counters.clone(),
        ),
        counters,
        route: config.route,
        partition: config.partition,
        phase: Phase::default(),
        tracer: config.traces.clone().map(|(sink, share)| Tracer::new(sink, share, incarnation)),
        status: StatusSource::new(config.cluster.to_string()),
        event_log: EventLog::default(),
        invalidated: Notify::new(),
        unswept: RankedMutex::default(),
        granted: Loads::default(),
        wanted: Loads::default(),
        subscriptions: Mutex::default(),
        shown: Arc::default(),
        stale: StaleValues::new(config.memory.bytes),
        attached: config.sources.clone(),
        sources: Sources::default(),
        near: (config.near_bytes > 0)
            .then(|| Near::new(usize::try_from(config.near_bytes).unwrap_or(usize::MAX), &tracked)),
        tracked,
        waiters: Arc::default(),
        crdt_actors: CrdtActors::new(actor),
        estimates: Estimates::default(),
        signals: KeySignals::default(),
        cluster: RankedMutex::new(cluster(config, incarnation)),
        slot_state: RankedMutex::new(SlotState::everything()),
        removals: Removals::default(),
        units: crate::replica::Units::default(),
        departing: RankedMutex::default(),
        filling: RankedMutex::default(),
        awaits_purges: false.into(),
        is_settling: false.into(),
        progress_changed: Notify::new(),
        confirms: AtomicBool::new(false),
        consistency_patience: config.tuning.consistency_patience,
        handed: HandedKeys::default(),
        awaited: Mutex::default(),
    });
    replica.install_store_callbacks();
    if config.owns_nothing {
        // Other nodes hold every slot until they know a cluster.
        replica.apply_configuration(false);
    }
    replica
}

fn cluster(config: &Config, incarnation: u64) -> ClusterConfig {
    let founding = match config.bootstrap_expect {
        _ if config.owns_nothing => Founding::Others,
        Some(nodes) if nodes.get() > 1 => Founding::Together(nodes.get()),
        _ if config.seeds.is_empty() => {
            tracing::info!(
                "founding a cluster without seeds: to join a running one, this node needs a seed in it"
            );
            Founding::Alone
        }
        _ => Founding::Others,
    };
    let weight = config.weight;
    let zone = config.zone.clone();
    let me = Share { node: config.name.clone(), incarnation, weight, zone };
    let rebalance_after = config.tuning.rebalance_after;
    let trial = PROBATION.min(rebalance_after);
    ClusterConfig::new(
        me,
        ClusterConfigSettings {
            founding,
            replicas: config.replicas,
            rebalance_after,
            trial,
            accept_loss_after: config.accept_loss_after,
            locks: config.locks.clone(),
        },
    )
}

/// Returns the address to advertise: the configured one, else the listen address, else that of the interface
/// that routes to the first seed.
fn advertised(config: &Config) -> SocketAddr {
    if let Some(addr) = config.advertise {
        return addr;
    }
    if !config.listen.ip().is_unspecified() {
        return config.listen;
    }
    let seed = config.seeds.iter().find_map(|seed| seed.parse::<SocketAddr>().ok());
    let ip = route_to(seed, config.listen.is_ipv6()).unwrap_or_else(|| {
        tracing::warn!(
            "no network route: peers on other hosts cannot reach this node unless it advertises an address"
        );
        if config.listen.is_ipv6() { Ipv6Addr::LOCALHOST.into() } else { Ipv4Addr::LOCALHOST.into() }
    });
    SocketAddr::new(ip, config.listen.port())
}

/// The local address that packets to `seed` leave from. Connecting a UDP socket sends nothing.
fn route_to(seed: Option<SocketAddr>, ipv6: bool) -> Option<IpAddr> {
    // These addresses are reserved for documentation, so they use the default route.
    let elsewhere: SocketAddr = if ipv6 {
        (Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1), 9).into()
    } else {
        (Ipv4Addr::new(192, 0, 2, 1), 9).into()
    };
    let to = seed.unwrap_or(elsewhere);
    let any: IpAddr = if to.is_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
