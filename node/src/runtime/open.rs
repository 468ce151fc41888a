//! Starting a node: identity, socket, gossip, tasks.

use std::net::SocketAddr;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rumour_crdt::DigestKey;
use rumour_transport::{Binding, Transport, TransportConfig};
use tokio::sync::{Notify, mpsc, watch};

use super::address::AddressSource;
use super::clocks::ClockMonitor;
use super::handler::Inbox;
use super::seeds::AddressBook;
use super::snapshots::Snapshots;
use super::write_behind::check_sources;
use super::{Outcome, Runtime, certificate};
use crate::base::env::Environment;
use crate::base::lite::new_incarnation;
use crate::base::lock_order::Mutex;
use crate::base::timeouts::COVERED_SKEW_MAX;
use crate::base::traces::Tracer;
use crate::cluster::configuration::{ClusterConfig, ClusterConfigSettings, Founding};
use crate::cluster::gossip::{GossipTransport, Joining, Reported, SendGossip, facts, gossip_config};
use crate::cluster::lock_group::StrongPrefixes;
use crate::cluster::placement::Share;
use crate::protocols::Services;
use crate::protocols::invalidation::sweeper::Sweeper;
use crate::protocols::peers::{Jobs, Peers};
use crate::replica::config::Config;
use crate::replica::error::NodeError;
use crate::replica::namespace::NamespaceSettings;
use crate::replica::state::limits::WriteLimits;
use crate::replica::{Replica, ReplicaSettings};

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
        let address_source = AddressSource::of(&config);
        let advertise = address_source.first_address(&config.seeds).await;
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
        let replica = replica(&config, &environment, digest_key, incarnation);
        let peers = Arc::new(Peers::new(
            me.clone(),
            Arc::downgrade(&transport),
            replica.clone(),
            config.tuning.suspicion,
            rng,
            environment.observer,
        ));
        let addresses = AddressBook::new(&config.seeds, peers.started, may_be_former_member(&config));
        let services = Services::new(peers.clone(), sync_kicks, &config.tuning);
        let runtime = Arc::new_cyclic(|runtime| Self {
            snapshots: Arc::new(Snapshots::new(runtime.clone(), &services, &config)),
            to_forget: Mutex::default(),
            bootstrap_expect: config.bootstrap_expect,
            joining: Mutex::new(Joining::new(
                addresses.seed_addrs(),
                peers.started,
                config.tuning.join_patience,
            )),
            me,
            replica,
            services,
            clocks: ClockMonitor::new(&peers),
            peers,
            addresses,
            transport,
            certificate: Mutex::new(expiry),
            gossip: OnceLock::new(),
            gossip_in,
            gossip_bytes: AtomicUsize::new(0),
            serving_peers: Mutex::default(),
            draining: Jobs::default(),
            engine: OnceLock::new(),
            #[cfg(feature = "redis")]
            answerer: OnceLock::new(),
            outcome: watch::channel(Outcome::Joining).0,
            progress: Notify::new(),
            tuning: config.tuning.clone(),
            handover_timeout: config.handover_timeout,
        });
        *runtime.services.clients.derived_tokens.lock() = config.credentials.admin_tokens();
        runtime.services.pubsub.start_with_events(config.keyspace_events);
        if let Some(disk) = disk {
            runtime.replica.store.set_disk_tier(disk.clone());
            runtime.peers.spawn(disk.write_loop());
        }
        inbox.connect(&runtime);
        runtime.start_gossip(config.cluster.as_str(), gossip_out).await?;
        runtime.peers.spawn(runtime.clone().members_loop());
        runtime.peers.spawn(runtime.clone().seed_loop());
        runtime.peers.spawn(runtime.clone().address_loop(address_source));
        runtime.peers.spawn(runtime.clone().dial_loop());
        runtime.peers.spawn(runtime.clone().sync_loop(kicked));
        runtime.peers.spawn(runtime.clocks.clone().run());
        runtime.peers.spawn(runtime.clone().configuration_loop());
        runtime.peers.spawn(runtime.clone().expiry_loop());
        runtime.peers.spawn(runtime.clone().garbage_loop());
        runtime.peers.spawn(runtime.clone().refusals_loop());
        runtime.peers.spawn(runtime.services.routing.clone().detect_pauses());
        runtime.peers.spawn(runtime.clone().removal_loop());
        runtime.peers.spawn(runtime.clone().spent_shares_loop());
        runtime.peers.spawn(runtime.clone().memory_loop(config.memory_settings, environment.memory));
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
        runtime.snapshots.open();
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
) -> Arc<Replica> {
    if config.tuning.max_clock_skew > COVERED_SKEW_MAX {
        tracing::warn!(
            "max_clock_skew exceeds what timeouts allow for: keep clocks within {COVERED_SKEW_MAX:?}"
        );
    }
    config.namespaces.iter().for_each(NamespaceSettings::warn_about_prefix);
    let settings = ReplicaSettings {
        cluster_name: config.cluster.as_str(),
        namespaces: &config.namespaces,
        sources: &config.sources,
        strong: StrongPrefixes::new(&config.locks.declared.strong),
        limits: WriteLimits::new(config.value_bytes, config.collection_bytes),
        memory: config.memory,
        memory_plan: config.memory_plan,
        near_bytes: config.near_bytes,
        route: config.route,
        partition: config.partition,
        tuning: config.tuning.clone(),
        tracer: config.traces.clone().map(|(sink, share)| Tracer::new(sink, share, incarnation)),
        observer: environment.observer.clone(),
    };
    let cluster = cluster(config, incarnation);
    let wall = environment.wall.clone();
    let replica = Replica::new(config.name.clone(), incarnation, digest_key, wall, cluster, settings);
    if config.owns_nothing {
        // Other nodes hold every slot until they know a cluster.
        replica.apply_configuration(false);
    }
    replica
}

/// Returns whether a cluster may have had a member with this node's key and address.
fn may_be_former_member(config: &Config) -> bool {
    !config.locks.is_key_new && config.listen.port() != 0
}

fn cluster(config: &Config, incarnation: u64) -> ClusterConfig {
    let founding = match config.bootstrap_expect {
        _ if config.owns_nothing => Founding::Others,
        Some(nodes) if nodes.get() > 1 => Founding::Together(nodes.get()),
        _ if config.seeds.is_empty() && !may_be_former_member(config) => Founding::Alone,
        // The runtime decides once it has tried the seeds, and listened for former peers.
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
