//! The running node. [`builder`] starts one, and [`node`] is its public handle. `open` starts the tasks that move
//! bytes and timers, `stop` ends them, and `handler` and `dispatch` pass on what the transport delivers. Each other file
//! holds the tasks of one job.
//!
//! Tasks never decide: decisions belong in the plain structs of the folders below, which are given the time.

mod address;
pub(crate) mod builder;
mod certificate;
mod change_detector;
mod changes;
mod clocks;
mod configuration;
mod connections;
mod control;
mod departed_peers;
mod departure;
mod dispatch;
mod forget;
mod founding;
mod handler;
mod hot_keys;
mod housekeeping;
mod join;
mod lite;
mod maintenance;
mod members;
mod memory;
pub(crate) mod node;
mod open;
mod report;
mod seeds;
mod service_tasks;
mod settling;
mod silent_seeds;
mod snapshots;
mod stop;
mod suspension;
mod sync;
mod write_behind;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use chitchat::ChitchatHandle;
use rumour_transport::{NodeId, PeerInfo, Transport};
use tokio::sync::{Notify, mpsc, watch};

use crate::base::certificate::Expiry;
use crate::base::lock_order::{Mutex, rank};
use crate::cluster::gossip::Joining;
use crate::engine::Engine;
use crate::protocols::Services;
use crate::protocols::peers::{Jobs, Peers};
use crate::replica::Replica;
use crate::replica::config::Tuning;
use crate::replica::error::NodeError;

pub(crate) use self::certificate::identity;
pub use self::departed_peers::PeerResources;
#[cfg(fuzzing)]
pub(crate) use self::{
    clocks::ReadClock, clocks::ReadTime, configuration::AsksForAll, configuration::Spanned,
    connections::Greeting, control::FiguresRequest, forget::Forgotten, lite::WatchShortages,
    settling::Settle, silent_seeds::ForgetSeed, stop::Goodbye, stop::KeepDialing, stop::PausePops,
};

/// Everything the tasks of one node share.
pub(crate) struct Runtime {
    pub(crate) me: PeerInfo,
    pub(crate) replica: Arc<Replica>,
    tuning: Tuning,
    pub(crate) handover_timeout: Duration,
    addresses: seeds::AddressBook,
    /// The only strong reference, so that the socket closes with the node and not with its last cache handle.
    transport: Arc<Transport>,
    pub(crate) peers: Arc<Peers>,
    services: Services,
    clocks: clocks::ClockMonitor,
    /// Every handle is a clone of this one, so that all share the state for strong keys.
    engine: OnceLock<Engine>,
    /// `None` if certificates are derived from a cluster key.
    certificate: Mutex<Option<Expiry>>,
    gossip: OnceLock<ChitchatHandle>,
    gossip_in: mpsc::Sender<(SocketAddr, Bytes)>,
    /// Size of the gossip digest, which lists every incarnation that gossip remembers.
    gossip_bytes: AtomicUsize,
    /// Pending requests to forget members that were not down yet, with the incarnations to forget.
    to_forget: Mutex<BTreeMap<NodeId, BTreeSet<u64>>>,
    bootstrap_expect: Option<NonZeroUsize>,
    joining: Mutex<Joining, rank::Joining>,
    /// Whether each peer serves, according to its greeting.
    serving_peers: Mutex<BTreeMap<NodeId, bool>, rank::ServingPeers>,
    /// The one task that hands over this node's data for suspended slots.
    draining: Jobs<()>,
    /// Answers queries from peers. Created on the first query.
    #[cfg(feature = "redis")]
    answerer: OnceLock<crate::ports::redis::QueryExecutor>,
    snapshots: Arc<snapshots::Snapshots>,
    outcome: watch::Sender<Outcome>,
    /// Wakes the join and dial tasks when something they wait for may have happened.
    progress: Notify,
}

/// The lifecycle state of the node.
#[derive(Debug, Clone)]
enum Outcome {
    Joining,
    /// The seeds have not led to a cluster, and the node keeps trying them.
    Waiting,
    Serving,
    Failed(NodeError),
    Stopped,
}

impl Runtime {
    /// Returns a handle to this node's engine.
    pub(crate) fn engine(self: &Arc<Self>) -> Engine {
        let create = || Engine::new(self.services.clone(), Some(Arc::<Self>::downgrade(self)));
        self.engine.get_or_init(create).clone()
    }
}
