//! Assembles the status of a running node from its components.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use tokio::time::Instant;

use super::Replica;
use crate::base::lock_order::{Mutex, rank};
use crate::cluster::gossip::RedisAddr;
use crate::replica::report::status::warnings::membership_warnings;
use crate::replica::report::status::{
    ClockStatus, CollectionStatus, ConfigurationStatus, ReplicationStatus, Status, SyncStatus,
};
use crate::replica::store::disk::DiskTier;

/// What the ports contribute to the status.
pub(crate) struct StatusSource {
    parts: Mutex<Vec<ReadStatus>, rank::StatusParts>,
    pub(crate) cluster: String,
    redis: Mutex<Option<RedisAddresses>>,
    /// The listen address of the Sentinel port.
    sentinel: Mutex<Option<SocketAddr>>,
}

type ReadStatus = Box<dyn Fn(&mut Status) + Send>;
/// The listen address of the Redis port, and the address to advertise instead, if any.
struct RedisAddresses {
    at: SocketAddr,
    advertise: Option<RedisAddr>,
}

impl StatusSource {
    pub(crate) fn new(cluster: String) -> Self {
        Self { parts: Mutex::default(), cluster, redis: Mutex::default(), sentinel: Mutex::default() }
    }

    /// Records that the Redis port is listening.
    pub(crate) fn set_redis_addresses(&self, at: SocketAddr, advertise: Option<RedisAddr>) {
        *self.redis.lock() = Some(RedisAddresses { at, advertise });
    }

    /// Returns this node's Redis address. `peers` is the IP at which peers reach the node.
    pub(crate) fn redis(&self, peers: IpAddr) -> Option<RedisAddr> {
        let listens = self.redis.lock();
        let RedisAddresses { at, advertise } = listens.as_ref()?;
        Some(advertise.clone().unwrap_or_else(|| RedisAddr::listening(*at, peers)))
    }

    /// Records that the Sentinel port is listening.
    pub(crate) fn set_sentinel_address(&self, at: SocketAddr) {
        *self.sentinel.lock() = Some(at);
    }

    /// Like [`redis`](Self::redis), for the Sentinel port. An advertised Redis address provides the host.
    pub(crate) fn sentinel(&self, peers: IpAddr) -> Option<RedisAddr> {
        let at = (*self.sentinel.lock())?;
        let advertised = self.redis.lock().as_ref()?.advertise.as_ref().map(|addr| addr.with_port(at.port()));
        Some(advertised.unwrap_or_else(|| RedisAddr::listening(at, peers)))
    }

    pub(crate) fn register(&self, read: impl Fn(&mut Status) + Send + 'static) {
        self.parts.lock().push(Box::new(read));
    }

    /// Assembles the status. `fill_in` adds what only the node's tasks know.
    pub(crate) fn read(&self, replica: &Replica, fill_in: impl FnOnce(&mut Status)) -> Status {
        let counters = &replica.counters;
        let now_ms = replica.clock.wall_ms();
        let membership = replica.cluster.lock().membership_status(now_ms);
        let mut status = Status {
            node: replica.node.clone(),
            cluster: self.cluster.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            state: replica.phase.state(),
            uptime_s: 0.0,
            keys: replica.store.len() as u64,
            tombstones: replica.store.tombstones() as u64,
            memory: replica.memory(),
            expiry: replica.store.expiry_use(replica.clock.now_ms()),
            members: Vec::new(),
            seeds: Vec::new(),
            silent_seeds: Vec::new(),
            replication: ReplicationStatus {
                queued: replica.fanout.queued() as u64,
                lag_ms: replica.fanout.lag(Instant::now()).as_millis() as u64,
                sent: counters.replication_sent.get(),
                applied: counters.replication_applied.get(),
                overflowed: counters.replication_overflowed.get(),
                refused: counters.replication_refused.get(),
                parts_sent: counters.replication_parts_sent.get(),
                parts_received: counters.replication_parts_received.get(),
                too_large: counters.replication_too_large.get(),
                read_repairs: counters.read_repairs.get(),
                no_quorum: counters.no_quorum.get(),
                unconfirmed: counters.unconfirmed.get(),
                overtaken: counters.overtaken.get(),
            },
            sync: SyncStatus {
                sessions: counters.sync_sessions.get(),
                failed: counters.sync_failed.get(),
                entries_received: counters.sync_entries_received.get(),
                entries_sent: counters.sync_entries_sent.get(),
                entries_handed: counters.sync_entries_handed.get(),
                last_s: None,
            },
            collection: collection(replica),
            clock: ClockStatus {
                off_ms: None,
                peers: 0,
                fault: replica.clock.check().err().map(|error| error.to_string()),
            },
            certificate: None,
            disk: replica.store.disk().map(DiskTier::status),
            sources: replica
                .attached
                .iter()
                .map(|source| (source.namespace.clone(), source.status()))
                .collect(),
            snapshots: None,
            conflicts: counters.conflicts.get(),
            conflicts_by_namespace: replica.conflicts.counts(),
            namespaces: replica.namespaces.now().all_stats(),
            configuration: configuration(replica),
            membership,
            locks: None,
            rate_limits: None,
            routing: None,
            slots: replica.slots_status(),
            operations: counters.operations.status(),
            doors: BTreeMap::new(),
            warnings: Vec::new(),
            refused: BTreeMap::from([
                ("clusters".to_owned(), counters.refused_clusters.get()),
                ("clock_fault_writes".to_owned(), counters.refused_clock.get()),
                ("future_stamps".to_owned(), counters.refused_future.get()),
                ("messages".to_owned(), counters.refused_messages.get()),
                ("oversized_batches".to_owned(), counters.refused_oversized.get()),
                ("stale_messages".to_owned(), counters.refused_stale.get()),
            ]),
        };
        fill_in(&mut status);
        for read in &*self.parts.lock() {
            read(&mut status);
        }
        status.warnings = status.find_warnings(now_ms);
        status.warnings.extend(membership_warnings(&replica.cluster.lock()));
        status
    }
}

fn configuration(replica: &Replica) -> Option<ConfigurationStatus> {
    let cluster = replica.cluster.lock();
    let configuration = cluster.configuration()?;
    let epoch = configuration.epoch();
    let members = configuration.members().iter();
    Some(ConfigurationStatus {
        number: epoch.number,
        generation: epoch.generation,
        founded_ms: configuration.lineage().founded_ms,
        replicas: configuration.replicas().to_string(),
        members: members.map(|member| member.node.clone()).collect(),
        is_member: cluster.is_member(),
        caught_up: cluster.has_caught_up(),
    })
}

fn collection(replica: &Replica) -> CollectionStatus {
    let counters = &replica.counters;
    let (agreed, waiting_for) = replica.remover().removal_status();
    let forced_ms = replica.progress().forced_until().millis();
    CollectionStatus {
        agreed_ms: agreed.millis(),
        waiting_for,
        kept: replica.store.collector().kept_tombstones() as u64,
        collected: counters.collected.get(),
        forced: counters.collected_forced.get(),
        forced_ms,
        collected_again: counters.collected_again.get(),
        gone: counters.removed_gone.get(),
        invalidations: replica.store.invalidations().len() as u64,
    }
}
