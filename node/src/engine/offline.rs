//! Engines without a network, for commands on strong keys and for tests.

use std::sync::{Arc, Weak};

use rand::SeedableRng;
use rand::rngs::SmallRng;
use rumour_crdt::DigestKey;
use rumour_transport::{NodeId, PeerInfo};
use tokio::sync::mpsc;

use super::Engine;
use crate::base::env::WallClock;
use crate::cluster::configuration::{ClusterConfig, ClusterConfigSettings, Founding, LockSettings};
use crate::cluster::placement::{Replicas, Share};
use crate::protocols::Services;
use crate::protocols::peers::Peers;
use crate::replica::config::Tuning;
use crate::replica::{Replica, ReplicaSettings};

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
        offline_replica(name, 1, wall, ReplicaSettings::default())
    }
}

/// Returns a replica that owns every key and has no peers.
pub(super) fn offline_replica(
    name: NodeId,
    actor: u64,
    wall: Arc<dyn WallClock>,
    mut settings: ReplicaSettings<'_>,
) -> Arc<Replica> {
    let me = Share {
        node: name.clone(),
        incarnation: actor,
        weight: std::num::NonZeroU16::MIN,
        zone: String::new(),
    };
    let cluster_settings = ClusterConfigSettings {
        founding: Founding::Others,
        replicas: Replicas::All,
        rebalance_after: Tuning::default().rebalance_after,
        trial: std::time::Duration::ZERO,
        accept_loss_after: None,
        locks: LockSettings::default(),
    };
    let cluster = ClusterConfig::new(me, cluster_settings);
    settings.cluster_name = "offline";
    settings.tuning.outbox_keys_limit = 10;
    let replica = Replica::new(name, actor, DigestKey::new(&[7; 32]), wall, cluster, settings);
    replica.phase.serve();
    replica
}
