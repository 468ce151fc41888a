//! Forwards commands, transactions and Rust calls to an owner of their keys, so that their cost does not depend on the
//! size of those keys. An update runs at most once. If no owner executes a command, the caller fetches its keys.
//!
//! Routing builds on this service: it shares the [gate], the [inbound barrier](inbound), the [probes](prober) and the [payloads](payload).

mod answer;
mod commands;
mod exchange;
mod executors;
mod gate;
mod inbound;
mod links;
mod messages;
mod payload;
mod prober;
mod queue;
mod rounds;
mod sender;
mod turns;
mod updated_slots;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rumour_transport::NodeId;
use tokio::time::{Instant, sleep};

use self::links::Links;
use self::prober::lag_limit;
use super::invalidation::InvalidationService;
use super::reads::ReadService;
use crate::base::lock_order::{Mutex, MutexGuard, rank};
use crate::base::timeouts::LAG_LIMIT;
use crate::protocols::peers::Peers;
use crate::protocols::peers::send_queue::{Health, Patience};
use crate::replica::Replica;

pub(crate) use commands::{ForwardedAnswer, ForwardedCommands};
pub(crate) use gate::{ExecutingNode, SlotVisit, UNDECLARED_SLOT};
pub(crate) use inbound::InboundBarrier;
pub(crate) use messages::{
    AwaitDelivery, AwaitReplication, Execute, Executed, ForwardedOutcome, HasMerged, Outcomes, Work,
};
pub(crate) use payload::{INLINE_BYTES_LIMIT, KeepPayload, LARGE_BYTES, Payload, PayloadPart, UploadPart};
pub(crate) use prober::{Prober, QUIET_LIMIT};
pub(crate) use queue::COMMANDS_LIMIT;
pub(crate) use turns::TurnUse;

/// How long an owner may keep updates waiting, besides two round trips. Its reply then arrives within the lag limit.
pub(crate) const UPDATE_WAIT_LIMIT: Duration = Duration::from_millis(200);
const _: () = assert!(UPDATE_WAIT_LIMIT.as_millis() < LAG_LIMIT.as_millis());

/// The state of forwarding that all clients of a node share.
pub(crate) struct ForwardingService {
    peers: Arc<Peers>,
    replica: Arc<Replica>,
    invalidation: Arc<InvalidationService>,
    /// Forwarding shares its latency estimates and its budget for hedged requests with the reads.
    reads: Arc<ReadService>,
    links: Mutex<Links, rank::ForwardingLinks>,
    pub(crate) gate: Arc<gate::Gate>,
    /// By the peer's incarnation.
    probers: Mutex<BTreeMap<u64, Arc<Prober>>>,
    /// By the peer's incarnation, and by whether the rounds are for all members.
    inbound: Mutex<BTreeMap<(u64, bool), Arc<inbound::InboundLog>>>,
    payloads: Mutex<payload::Payloads>,
    /// Held while the owners are asked to spread their updates, so that callers share these requests.
    spreading: tokio::sync::Mutex<()>,
}

impl ForwardingService {
    pub(super) fn new(
        peers: &Arc<Peers>,
        invalidation: Arc<InvalidationService>,
        reads: Arc<ReadService>,
    ) -> Arc<Self> {
        let service = Arc::new(Self {
            peers: peers.clone(),
            replica: peers.replica.clone(),
            invalidation,
            reads,
            links: Mutex::default(),
            gate: Arc::default(),
            probers: Mutex::default(),
            inbound: Mutex::default(),
            payloads: Mutex::default(),
            spreading: tokio::sync::Mutex::default(),
        });
        service.reads.follow_updates(Arc::<Self>::downgrade(&service));
        service
    }

    /// Locks the links, and ranks them first if that is due.
    fn ranked_links(&self, now: Instant) -> MutexGuard<'_, Links> {
        let links = self.links.lock();
        if !links.needs_ranking(now) {
            return links;
        }
        drop(links);

        let mut peers = self.peers.met();
        self.reads.sort_by_preference(&mut peers, |peer| peer);
        let cluster = self.replica.cluster.lock();
        peers.sort_by_key(|peer| !cluster.is_caught_up(peer.info().incarnation));
        let owners = cluster.owners().cloned();
        let mut members = owners.iter().flat_map(|owners| owners.configuration().members());
        let is_moving = members.any(|member| !cluster.is_caught_up(member.incarnation));
        drop(cluster);

        let mut links = self.links.lock();
        links.is_moving = is_moving;
        links.rank(peers, owners, |peer| self.prober(peer), now);
        for link in &mut links.all {
            let late = self.reads.paces.lock().late_after(link.peer.node());
            link.queue.patience = Patience { late, silent: lag_limit(&link.peer) };
        }
        links
    }

    /// Returns whether some peer that responds owns all of these slots.
    pub(crate) fn has_common_owner(&self, slots: &(impl Iterator<Item = u16> + Clone)) -> bool {
        let now = Instant::now();
        self.ranked_links(now).choose(slots, None, &Work::Call, |_| 0, now).is_some()
    }

    /// Waits until the owners that respond have replicated the updates that they have executed for this node.
    pub(crate) async fn await_spread(&self) {
        let (wanted, spread) = {
            let links = self.links.lock();
            (links.updates, links.spread)
        };
        if spread < wanted {
            Box::pin(self.request_spread(wanted)).await;
        }
    }

    async fn request_spread(&self, wanted: u64) {
        let _turn = self.spreading.lock().await;
        let (owners, updates) = {
            let now = Instant::now();
            let links = self.links.lock();
            if links.spread >= wanted {
                return;
            }
            let owners = links.all.iter().filter(|link| link.last_updates > links.spread);
            let owners = owners.filter(|link| link.health(now) != Health::Silent);
            (Vec::from_iter(owners.map(|link| link.peer.clone())), links.updates)
        };
        join_all(owners.iter().map(|peer| self.await_spread_from(peer))).await;
        self.links.lock().spread = updates;
    }

    /// Waits up to `patience` for the replies to the forwarded commands, before connections close. If the incarnation
    /// of a `stopping` owner is given, waits only for that owner, and sends it nothing more.
    pub(crate) async fn drain_forwarded(&self, stopping: Option<u64>, patience: Duration) {
        if let Some(incarnation) = stopping {
            self.links.lock().to(incarnation).into_iter().for_each(|link| link.queue.suspend());
        }
        let is_awaited = || {
            let links = self.links.lock();
            links.all.iter().any(|it| stopping.is_none_or(|only| only == it.incarnation) && it.awaits_reply())
        };
        let deadline = Instant::now() + patience;
        while is_awaited() && Instant::now() < deadline {
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Gives the unsent commands for a disconnected peer back to their clients.
    pub(crate) fn handle_disconnected(&self, peer: &NodeId) {
        self.links.lock().all.retain(|link| link.peer.node() != peer);
    }

    pub(crate) fn drop_closed_connections(&self) {
        self.links.lock().all.retain(|link| link.peer.is_open());
        self.probers.lock().retain(|_, prober| prober.peer.is_open());
        self.inbound.lock().retain(|_, log| log.peer.is_open());
    }
}
