//! Checks a builder's settings, and completes them with their defaults.

use std::net::SocketAddr;
use std::num::{NonZeroU16, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use rumour_transport::{ClusterKey, ClusterName, NodeId};

use super::NodeBuilder;
use crate::base::env::Environment;
use crate::base::memory_plan::{MaxMemory, MemorySettings};
use crate::base::partition::Partition;
use crate::base::secrets;
use crate::cluster::configuration::{Declared, LockSettings};
use crate::cluster::placement::{Replicas, ZONE_BYTES_LIMIT};
use crate::replica::config::{Config, Credentials, WHOLE_ENTRY_BYTES_MAX};
use crate::replica::error::NodeError;
use crate::replica::namespace::{
    DEFAULT_NAMESPACE, LEASE_LIMIT, LEASE_LIMIT_MAX, NamespaceSettings, Namespaces, enable_loading,
};
use crate::replica::source::{AttachedSource, Source};
use crate::replica::state::limits::{PAYLOAD_BYTES_MAX, SETTING_BYTES_MIN, VALUE_BYTES_MAX};
use crate::replica::store::disk::DiskSettings;
use crate::replica::store::{EvictionPolicy, MemoryLimit};

/// Below the 30 s that Kubernetes gives a pod by default.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(25);
const ACCEPT_LOSS_AFTER: Duration = Duration::from_secs(300);
/// Twice the quorum lease, so that the leases of unreachable owners have certainly expired.
const ACCEPT_LOSS_AFTER_MIN: Duration = Duration::from_secs(120);
const LITE_NEAR_BYTES: u64 = 32 * 1024 * 1024;

impl NodeBuilder {
    pub(crate) fn finish(mut self) -> Result<(Config, Environment), NodeError> {
        let invalid = |what: &str, value: &str, why: &dyn std::fmt::Display| {
            NodeError::Config(secrets::redact(&format!("{what} {value:?}: {why}")))
        };
        let name = self.name.take().ok_or_else(|| NodeError::Config("the node needs a name".into()))?;
        let name = name.parse::<NodeId>().map_err(|error| invalid("name", &name, &error))?;
        let cluster = match &self.cluster {
            None => ClusterName::default(),
            Some(text) => text.parse().map_err(|error| invalid("cluster name", text, &error))?,
        };
        let listen = self.listen.as_deref().unwrap_or("0.0.0.0:7400");
        let listen = listen.parse::<SocketAddr>().map_err(|_| {
            invalid("listen address", listen, &"expected an address such as 10.0.0.1:7400 or [::1]:7400")
        })?;
        let advertise = self.advertise.take();
        if let Some(text) = &advertise {
            check_advertised(text).map_err(|why| invalid("advertise address", text, &why))?;
        }
        for seed in &self.seeds {
            check_seed(seed).map_err(|why| invalid("seed", seed, &why))?;
        }
        if self.tuning.gossip_interval.is_zero() || self.tuning.sync_interval.is_zero() {
            return Err(NodeError::Config("the gossip and sync intervals must be greater than zero".into()));
        }
        if self.tuning.sync_rate < 100 {
            return Err(NodeError::Config("the sync rate must be at least 100 bytes per second".into()));
        }
        if !(1..=WHOLE_ENTRY_BYTES_MAX).contains(&self.tuning.whole_entry_bytes) {
            let text = format!("whole_entry_bytes must be between 1 and {WHOLE_ENTRY_BYTES_MAX}");
            return Err(NodeError::Config(text));
        }
        self.check_lite()?;
        if self.partition == Partition::Majority && self.replicas != Some(Replicas::All) {
            let text = "partition majority needs one primary for all keys: set replicas to all";
            return Err(NodeError::Config(text.into()));
        }
        let accept_loss_after =
            Some(self.accept_loss_after.unwrap_or(ACCEPT_LOSS_AFTER)).filter(|time| *time < Duration::MAX);
        if accept_loss_after.is_some_and(|time| time < ACCEPT_LOSS_AFTER_MIN) {
            let text = "accept_loss_after must be at least 2m, or never: unreachable owners may serve quorums for a minute";
            return Err(NodeError::Config(text.into()));
        }
        let sources = attach(self.sources, &mut self.namespaces).map_err(NodeError::Config)?;
        if self.loads_by_default {
            enable_loading(&mut self.namespaces, DEFAULT_NAMESPACE, "");
        }
        Namespaces::check(&self.namespaces).map_err(NodeError::Config)?;
        if self.zone.len() > ZONE_BYTES_LIMIT {
            let why = format!("a zone name must be at most {ZONE_BYTES_LIMIT} bytes");
            return Err(invalid("zone", &self.zone, &why));
        }
        let credentials = match self.credentials {
            Some(credentials) => credentials,
            None if self.generates_key => Credentials::ClusterKey(
                ClusterKey::generate().map_err(|error| NodeError::Config(error.to_string()))?,
            ),
            None => return Err(NodeError::NoIdentity),
        };
        let lease_limit = self.lease_limit.unwrap_or(LEASE_LIMIT);
        if !(Duration::from_secs(1)..=LEASE_LIMIT_MAX).contains(&lease_limit) {
            return Err(NodeError::Config("lease_limit must be from 1s to 1h".into()));
        }
        let strong =
            self.namespaces.iter().filter_map(|one| Some((one.prefix.clone(), one.strong_limit_ms()?)));
        let locks = LockSettings {
            declared: Declared { lease_limit_ms: lease_limit.as_millis() as u64, strong: strong.collect() },
            max_nodes: self.max_nodes.map(NonZeroUsize::get),
            is_key_new: matches!(&credentials, Credentials::ClusterKey(key) if key.claim_first_use()),
        };
        let near_bytes = self.near_bytes.unwrap_or(if self.owns_nothing { LITE_NEAR_BYTES } else { 0 });
        let value_bytes = checked_size("max_value_size", self.sizes.value_bytes, VALUE_BYTES_MAX)?;
        let memory_settings =
            MemorySettings { max: self.max_memory, near_bytes, value_bytes: value_bytes as u64 };
        let memory_plan = memory_settings.plan((self.environment.memory)());
        let memory = memory_limit(self.max_memory, memory_plan.entries, self.eviction)?;
        if self.disk.is_some() && (memory.bytes.is_none() || memory.policy == EvictionPolicy::NoEviction) {
            let text = "the disk tier stores keys evicted from memory: it needs a --max-memory above 0, and a \
                policy other than noeviction";
            return Err(NodeError::Config(text.into()));
        }
        self.disk.as_ref().map_or(Ok(()), DiskSettings::check).map_err(NodeError::Config)?;
        let config = Config {
            name,
            cluster,
            credentials,
            listen,
            advertise,
            network: self.network,
            seeds: self.seeds,
            bootstrap_expect: self.bootstrap_expect,
            replicas: self.replicas.unwrap_or_default(),
            route: self.route,
            partition: self.partition,
            keyspace_events: self.keyspace_events,
            accept_loss_after,
            handover_timeout: self.handover_timeout.unwrap_or(HANDOVER_TIMEOUT),
            locks,
            weight: self.weight.unwrap_or(NonZeroU16::MIN),
            owns_nothing: self.owns_nothing,
            zone: self.zone,
            tuning: self.tuning,
            memory,
            memory_settings,
            memory_plan,
            namespaces: self.namespaces,
            near_bytes,
            value_bytes,
            collection_bytes: checked_size(
                "max_collection_size",
                self.sizes.collection_bytes,
                PAYLOAD_BYTES_MAX,
            )?,
            sources,
            disk: self.disk,
            snapshots: self.snapshots,
            traces: self.traces,
        };
        Ok((config, self.environment))
    }

    fn check_lite(&self) -> Result<(), NodeError> {
        if self.owns_nothing && self.seeds.is_empty() {
            let text = "a node of weight 0 cannot found a cluster: add a seed that owns keys";
            return Err(NodeError::Config(text.into()));
        }
        if self.owns_nothing && self.snapshots.is_some() {
            let text = "a node of weight 0 has no keys to save: set snapshots only on the other nodes";
            return Err(NodeError::Config(text.into()));
        }
        Ok(())
    }
}

fn memory_limit(
    max: MaxMemory,
    bytes: Option<u64>,
    policy: Option<EvictionPolicy>,
) -> Result<MemoryLimit, NodeError> {
    if bytes.is_none() && matches!(max, MaxMemory::Percent(_)) {
        let text = "cannot determine how much memory this system has: give max_memory a size such as 512mb";
        return Err(NodeError::Config(text.into()));
    }
    let default = if bytes.is_some() { EvictionPolicy::AllKeysLfu } else { EvictionPolicy::NoEviction };
    Ok(MemoryLimit { bytes, policy: policy.unwrap_or(default) })
}

fn checked_size(setting: &str, bytes: usize, max: usize) -> Result<usize, NodeError> {
    if (SETTING_BYTES_MIN..=max).contains(&bytes) {
        return Ok(bytes);
    }
    Err(NodeError::Config(format!("{setting} must be from 1mib to {}mib", max >> 20)))
}

fn attach(
    sources: Vec<(String, Source)>,
    namespaces: &mut [NamespaceSettings],
) -> Result<Vec<Arc<AttachedSource>>, String> {
    let mut attached: Vec<Arc<AttachedSource>> = Vec::new();
    for (namespace, source) in sources {
        if attached.iter().any(|other| other.namespace == namespace) {
            return Err(format!("the namespace {namespace:?} has two sources: configure only one"));
        }
        attached.push(Arc::new(AttachedSource::attach(namespace, source, namespaces)?));
    }
    Ok(attached)
}

/// Checks that a seed is a socket address or `host:port`. The host is not resolved until it is dialed.
fn check_advertised(text: &str) -> Result<(), &'static str> {
    match text.parse::<SocketAddr>() {
        Ok(addr) if addr.ip().is_unspecified() => Err("peers cannot reach this address"),
        Ok(_) => Ok(()),
        Err(_) => {
            check_seed(text).map_err(|_| "expected an address such as 10.0.0.1:7400 or host.example:7400")
        }
    }
}

fn check_seed(seed: &str) -> Result<(), &'static str> {
    if seed.parse::<SocketAddr>().is_ok_and(|addr| addr.port() > 0) {
        return Ok(());
    }
    match seed.rsplit_once(':') {
        Some((host, port))
            if !host.is_empty() && !host.contains(':') && port.parse::<u16>().is_ok_and(|port| port > 0) =>
        {
            Ok(())
        }
        _ => Err("expected a seed such as 10.0.0.1:7400 or host.example:7400"),
    }
}
