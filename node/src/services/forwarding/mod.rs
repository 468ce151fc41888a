//! Forwards commands with one key to an owner of that key, which costs much less than fetching a foreign copy.
//!
//! One owner is tried, and an update is sent at most once. If that owner is late or declines, the caller fetches the
//! key, which tries the others.

mod commands;
mod links;
mod messages;
#[cfg(feature = "redis")]
mod query;
mod queue;
mod sender;
mod turns;
mod updated_slots;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use rumour_transport::{NodeId, Peer};
use tokio::time::{Instant, sleep, timeout_at};

use self::commands::Part;
use self::links::{Affinity, Links};
use self::queue::{Health, Patience};
use self::sender::LinkSender;
use self::turns::{EarlierTurns, ForwardingTurn};
use super::invalidation::InvalidationService;
use super::reads::ReadService;
use crate::peers::{PeerError, Peers, Rpc};
use crate::replica::Replica;

#[cfg(feature = "redis")]
pub(crate) use self::{messages::ForwardedOutcome, query::ForwardedQuery, queue::COMMANDS_LIMIT};
pub(crate) use commands::{ForwardedAnswer, ForwardedCommands};
pub(crate) use messages::{
    AwaitReplication, Forward, ForwardReply, ForwardUpdates, HasMerged, QueryReply, QueryRequest,
};

/// How long an owner may take to reply, and an update to reach the other owners, besides three round trips.
const LAG_LIMIT: Duration = Duration::from_millis(250);
/// How long an owner may keep updates waiting, besides two round trips. Its reply then arrives within the lag limit.
pub(crate) const UPDATE_WAIT_LIMIT: Duration = Duration::from_millis(200);
const _: () = assert!(UPDATE_WAIT_LIMIT.as_millis() < LAG_LIMIT.as_millis());
/// How long an owner may take to confirm that it has replicated its updates, besides its lag limit.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of forwarding that all clients of a node share.
pub(crate) struct ForwardingService {
    peers: Arc<Peers>,
    replica: Arc<Replica>,
    invalidation: Arc<InvalidationService>,
    /// Forwarding shares its latency estimates and its budget for hedged requests with the reads.
    reads: Arc<ReadService>,
    /// Only `paces` may be locked under this lock.
    links: Mutex<Links>,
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
            spreading: tokio::sync::Mutex::default(),
        });
        service.reads.follow_updates(Arc::<Self>::downgrade(&service));
        service
    }

    /// Lets owners execute the commands, whose keys are foreign. Afterwards each has its
    /// [answer](ForwardedCommands::answer). With `takes_turn`, other clients see their effects only once they are
    /// [cleared](ForwardedCommands::clear).
    pub(crate) async fn forward(
        self: &Arc<Self>,
        forwarded: &mut ForwardedCommands,
        resp3: bool,
        takes_turn: bool,
    ) {
        self.assign_owners(forwarded, Instant::now());
        if forwarded.commands.iter().any(|command| command.has_copy) {
            Box::pin(self.deliver_own_writes(forwarded)).await;
        }
        let asked_at = Instant::now();
        let earlier = self.submit(forwarded, resp3, takes_turn, asked_at);
        for part in &mut forwarded.parts {
            self.await_result(part, asked_at).await;
        }
        if forwarded.parts.iter().any(|part| part.has_updates) {
            self.note_updates(forwarded);
        }
        // Without a turn of its own, it can also wait for later windows, whose batches may have overtaken its own.
        let slots = forwarded.commands.iter().map(|command| command.slot);
        let earlier = earlier.unwrap_or_else(|| self.links.lock().turns.on(slots));
        earlier.wait().await;
    }

    fn rank_owners(&self, now: Instant) {
        let mut peers = self.peers.met();
        self.reads.sort_by_preference(&mut peers, |peer| peer);
        let owners = {
            let cluster = self.replica.cluster.lock();
            peers.sort_by_key(|peer| !cluster.is_caught_up(peer.info().incarnation));
            cluster.owners().cloned()
        };
        let mut links = self.links.lock();
        links.rank(peers, owners, now);
        for link in &mut links.all {
            let silent = LAG_LIMIT + 3 * link.peer.rtt();
            link.queue.patience =
                Patience { late: self.reads.paces.lock().late_after(link.peer.node()), silent };
        }
    }

    /// Groups the commands by owner. All commands of a slot get the same owner, or none.
    fn assign_owners(
        &self,
        ForwardedCommands { bytes, commands, parts, .. }: &mut ForwardedCommands,
        now: Instant,
    ) {
        // An owner would decline a long reply, but asking it keeps the read in order with the updates.
        let skips_large = !commands.iter().any(|command| command.is_update) && self.reads.has_large_keys();
        let mut is_large = Vec::new();
        for command in commands.iter_mut() {
            let key = &bytes[command.key.clone()];
            command.has_copy = self.replica.fanout.may_have_unstored(key, command.slot)
                || self.replica.store.version(key).is_some();
            is_large.extend(skips_large.then(|| !command.has_copy && self.reads.is_large(key)));
        }
        let mut links = self.links.lock();
        if links.needs_ranking(now) {
            drop(links);
            self.rank_owners(now);
            links = self.links.lock();
        }
        for at in (0..commands.len()).filter(|at| is_large.get(*at) != Some(&true)) {
            let slot = commands[at].slot;
            let is_update = commands[at].is_update;
            let index = match commands[..at].iter().rfind(|earlier| earlier.slot == slot) {
                Some(earlier) => earlier.part,
                None => links.choose(slot, now).map(|link| {
                    parts.iter().position(|part| part.incarnation == link.incarnation).unwrap_or_else(|| {
                        parts.push(Part {
                            owner: link.peer.node().clone(),
                            incarnation: link.incarnation,
                            patience: link.queue.patience,
                            has_updates: false,
                            count: 0,
                            result: None,
                        });
                        parts.len() - 1
                    })
                }),
            };
            commands[at].part = index;
            let Some(part) = index.map(|index| &mut parts[index]) else { continue };
            part.count += 1;
            part.has_updates |= is_update;
            if is_update {
                links.set_affinity(slot, affinity_for(part, now));
            }
        }
    }

    /// Waits until the chosen owners have this node's writes to the keys, so that no command overtakes them. An
    /// owner that may lack one gets no commands.
    async fn deliver_own_writes(
        &self,
        ForwardedCommands { bytes, commands, parts, .. }: &mut ForwardedCommands,
    ) {
        let copies = |index: usize| commands.iter().filter(move |it| it.has_copy && it.part == Some(index));
        let replica = &self.replica;
        let began = Instant::now();
        let affected = parts.iter_mut().enumerate().filter(|(index, _)| copies(*index).next().is_some());
        let queued = affected.map(|(index, part)| (index, replica.fanout.track_queued(&part.owner), part));
        for (index, tracker, part) in Vec::from_iter(queued) {
            // Reads can fetch the key at once, but the fetch for an update would leave the next copy behind.
            let patience = if part.has_updates { part.patience.silent } else { part.patience.late };
            let has_arrived = match tracker {
                Some(tracker) => {
                    timeout_at(began + patience, tracker.held_by(part.incarnation)).await.is_ok()
                }
                None => true,
            };
            let is_queued = |key: &[u8]| replica.queues_all_for(key, part.incarnation);
            if !has_arrived || !copies(index).all(|command| is_queued(&bytes[command.key.clone()])) {
                part.count = 0;
            }
        }
    }

    /// Appends each part to a batch for its owner. If the commands take a turn, returns the turns before it.
    fn submit(
        self: &Arc<Self>,
        ForwardedCommands { bytes, commands, parts, turn }: &mut ForwardedCommands,
        resp3: bool,
        takes_turn: bool,
        now: Instant,
    ) -> Option<EarlierTurns> {
        let mut links = self.links.lock();
        let mut new_senders = Vec::new();
        for (index, part) in parts.iter_mut().enumerate().filter(|(_, part)| part.count > 0) {
            let Some(link) = links.to(part.incarnation) else { continue };
            let batch = link.queue.open(resp3, part.count, now);
            let is_new = batch.count == 0;
            for command in commands.iter_mut().filter(|command| command.part == Some(index)) {
                command.index = batch.push(&bytes[command.request.clone()], command.is_update);
            }
            part.result = Some(batch.result.clone());
            match &link.sender {
                Some(wake) if is_new => wake.notify_one(),
                Some(_) => {}
                None => new_senders.push((link.peer.clone(), link.sender.insert(Arc::default()).clone())),
            }
        }
        // Under the same lock, so that the turns have the order of the batches.
        let slots = commands.iter().map(|command| command.slot);
        let patience = parts.iter().map(|part| part.patience.silent).max().unwrap_or(LAG_LIMIT);
        let earlier = takes_turn.then(|| links.turns.on(slots.clone()));
        let number = takes_turn.then(|| links.turns.begin(slots, now + patience));
        drop(links);
        *turn = number.map(|number| ForwardingTurn { service: self.clone(), number });
        for (peer, wake) in new_senders {
            self.peers.spawn(LinkSender { service: self.clone(), peer, wake }.run());
        }
        let mut paces = self.reads.paces.lock();
        parts.iter().for_each(|_| paces.asks());
        earlier
    }

    /// Waits for the result of a part. If it only reads, gives up once another owner should be tried.
    async fn await_result(&self, part: &mut Part, asked_at: Instant) {
        let Some(result) = part.result.as_ref().filter(|result| result.get().is_none()) else { return };
        if part.has_updates {
            return result.wait().await;
        }
        // An owner that lacks invalidations gets them first. That round trip does not make it late.
        let trips = if self.replica.store.invalidations().has_any() { 2 } else { 1 };
        let mut late_at = asked_at + trips * part.patience.late;
        while timeout_at(late_at, result.wait()).await.is_err() {
            if self.reads.paces.lock().try_hedge([&part.owner], Instant::now()) {
                part.result = None;
                return;
            }
            late_at = Instant::now() + part.patience.late;
        }
    }

    /// Records which owners have executed updates.
    fn note_updates(&self, forwarded: &ForwardedCommands) {
        let now = Instant::now();
        let mut links = self.links.lock();
        for (at, command) in forwarded.commands.iter().enumerate().filter(|(_, command)| command.is_update) {
            match (forwarded.answer(at), command.part) {
                (Some(ForwardedAnswer::Lost), _) => self.replica.counters.unconfirmed.add(1),
                (Some(_), Some(part)) => {
                    links.set_affinity(command.slot, affinity_for(&forwarded.parts[part], now));
                }
                _ => {}
            }
        }
        links.updates += 1;
        let updates = links.updates;
        for part in forwarded.parts.iter().filter(|part| part.has_updates) {
            links.to(part.incarnation).into_iter().for_each(|link| link.last_updates = updates);
        }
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
            let owners = owners.filter(|link| link.queue.health(now) != Health::Silent);
            (
                Vec::from_iter(owners.map(|link| (link.peer.clone(), link.queue.patience.silent))),
                links.updates,
            )
        };
        join_all(owners.iter().map(|(peer, lag)| AwaitReplication.send(peer, SPREAD_TIMEOUT + *lag))).await;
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
            links
                .all
                .iter()
                .any(|it| stopping.is_none_or(|only| only == it.incarnation) && it.queue.awaits_reply())
        };
        let deadline = Instant::now() + patience;
        while is_awaited() && Instant::now() < deadline {
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Sends an owner the invalidations that it lacks, because it would return invalidated data otherwise.
    async fn prepare_to_forward(&self, owner: &Peer, deadline: Instant) -> Result<(), PeerError> {
        if self.invalidation.bring_up_to_date(owner, deadline).await {
            Ok(())
        } else {
            Err(PeerError::Protocol("the owner has not acknowledged all invalidations"))
        }
    }

    /// Gives the unsent commands for a disconnected peer back to their clients.
    pub(crate) fn handle_disconnected(&self, peer: &NodeId) {
        self.links.lock().all.retain(|link| link.peer.node() != peer);
    }
}

fn affinity_for(part: &Part, now: Instant) -> Affinity {
    Affinity {
        incarnation: part.incarnation,
        written: part.written(),
        settles_at: now + part.patience.silent,
    }
}
