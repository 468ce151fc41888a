//! Runs the rounds that remove tombstones, and the sweeps of spent shares. [`progress`](crate::replica::state::removal) decides
//! what may go.

mod spent_shares;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rumour_crdt::{ActorId, Hlc};
use rumour_transport::{NodeId, Peer};
use tokio::time::{Instant, sleep, timeout};

use super::anti_entropy::SyncService;
use super::invalidation::InvalidationService;
use super::progress::{PollReason, ProgressService};
use crate::base::worker;
use crate::protocols::peers::{Jobs, Peers, actor_of};
use crate::replica::Replica;
use crate::replica::report::events::Event;
use crate::replica::state::removal::ProgressRound;
use crate::replica::store::Pressure;

/// The time between two rounds: usually, when tombstones may soon need their room, and when they do.
const TICK: Duration = Duration::from_millis(500);
const RISING_TICK: Duration = Duration::from_millis(100);
const PRESSED_TICK: Duration = Duration::from_millis(5);
/// Minimum time after a sync session with a peer before removal requests another.
const SESSION_PAUSE: Duration = Duration::from_secs(2);
/// How long each attempt to compare former slots waits for large entries. After the last attempt, tombstones are
/// removed for one tick, and the attempts begin again.
const FORMER_PATIENCE: [Duration; 3] =
    [Duration::from_secs(2), Duration::from_secs(20), Duration::from_secs(200)];
/// Minimum time between two events about removal without the same members.
const EVENT_INTERVAL: Duration = Duration::from_secs(600);

pub(crate) struct RemovalService {
    peers: Arc<Peers>,
    replica: Arc<Replica>,
    invalidation: Arc<InvalidationService>,
    progress: Arc<ProgressService>,
    sync: Arc<SyncService>,
    tombstones_limit: usize,
    /// The one task that compares former slots with their owners.
    comparing: Jobs<()>,
}

impl RemovalService {
    pub(super) fn new(
        peers: &Arc<Peers>,
        invalidation: Arc<InvalidationService>,
        progress: Arc<ProgressService>,
        sync: Arc<SyncService>,
        tombstones_limit: usize,
    ) -> Self {
        Self {
            peers: peers.clone(),
            replica: peers.replica.clone(),
            invalidation,
            progress,
            sync,
            tombstones_limit,
            comparing: Jobs::default(),
        }
    }

    /// Never returns. `emit` receives the events about removals without some members.
    pub(crate) async fn run_rounds(self: &Arc<Self>, emit: impl Fn(Event)) {
        let mut synced = BTreeMap::new();
        let mut reported = None;
        let mut floor = Hlc::ZERO;
        let mut pause = PRESSED_TICK;
        loop {
            let peers = self.peers.track_owners();
            let members =
                Vec::from_iter(peers.iter().map(|peer| (actor_of(peer), self.invalidation.acked_by(peer))));
            let round = self.replica.remover().begin_round(&members, self.tombstones_limit, Instant::now());
            self.progress.poll(&peers, PollReason::Removal { is_waiting: round.is_waiting });
            if round.needs_repairs {
                self.repair_for_removal(&peers, round.pressure, &mut synced);
            }
            self.compare_former_slots();
            let forced = self.finish_round(&round).await;
            self.report_forced(forced, &mut reported, &emit);
            // Rounds slow down while a member or a transfer holds the floor back.
            let is_stuck = std::mem::replace(&mut floor, round.floor) >= round.floor;
            pause = if is_stuck && round.pressure >= Pressure::High {
                (pause * 3 / 2).min(RISING_TICK)
            } else {
                PRESSED_TICK
            };
            sleep(pause).await;
            let tick = match round.pressure {
                Pressure::Low => TICK,
                Pressure::Rising => RISING_TICK,
                Pressure::High | Pressure::Overfull => continue,
            };
            let _ = timeout(tick - pause, self.replica.removals.wanted.notified()).await;
        }
    }

    /// Removes the records that a round lets go. Returns how many went without some members.
    async fn finish_round(&self, round: &ProgressRound) -> u64 {
        let mut collected = self.replica.remover().continue_round(round);
        let mut forced = collected.forced;
        while !collected.is_complete {
            worker::yield_between_steps().await;
            // Otherwise every message of a routed request may wait for a whole step. Shorter steps would not keep up
            // with many clients that delete.
            collected = worker::occupy(|| self.replica.remover().continue_round(round));
            forced += collected.forced;
        }
        self.replica.store.collector().evict_dead_beyond(self.tombstones_limit);
        self.replica.removals.ended.notify_waiters();
        forced
    }

    /// Starts sync sessions with the owners that may lack something that is not queued for them.
    fn repair_for_removal(
        &self,
        peers: &[Peer],
        pressure: Pressure,
        synced: &mut BTreeMap<ActorId, Instant>,
    ) {
        let replica = &self.replica;
        let now = Instant::now();
        synced.retain(|_, at| now - *at < SESSION_PAUSE);
        // A session also brings the peer's merged writes, which may release the records that were kept.
        let has_kept = pressure == Pressure::Overfull;
        for peer in peers.iter().filter(|_| replica.phase.is_serving()) {
            let node = peer.node();
            let owner = actor_of(peer);
            // Sync would send the queued keys again.
            let is_ready = pressure >= Pressure::High || !replica.fanout.has_backlog(node);
            let is_needed =
                has_kept || replica.progress().needs_repair(owner) || !replica.fanout.is_all_queued(node);
            if self.sync.is_syncing(node) {
                synced.entry(owner).and_modify(|at| *at = now);
            } else if is_needed && is_ready && !synced.contains_key(&owner) {
                synced.insert(owner, now);
                if pressure >= Pressure::High {
                    self.sync.request_urgent_sync(node);
                } else {
                    self.sync.request_sync(node);
                }
            }
        }
    }

    /// Starts to compare the slots that this node has given up with their owners, if they may lack its removals.
    fn compare_former_slots(self: &Arc<Self>) {
        if !self.replica.store.slots.has_former_slots() {
            return;
        }
        let service = Arc::clone(self);
        self.comparing.spawn(&self.peers, (), async move {
            let replica = &service.replica;
            let mut failures = 0;
            let hold = replica.remover().hold_for_former_slots();
            while let Some(patience) = FORMER_PATIENCE.get(failures)
                && let Some((owner, slots)) = replica.remover().next_former_slots()
                && let Some(link) = service.peers.by_name(&owner)
            {
                if service.sync.compare_former(&link, &slots, *patience).await {
                    replica.remover().release_former_slots(|_| slots);
                } else {
                    failures += 1;
                }
            }
            drop(hold);
            sleep(TICK).await;
        });
    }

    fn report_forced(
        &self,
        records: u64,
        reported: &mut Option<(Instant, Vec<NodeId>)>,
        emit: impl Fn(Event),
    ) {
        if records == 0 {
            return;
        }
        let (_, waiting_for) = self.replica.remover().removal_status();
        if reported
            .as_ref()
            .is_none_or(|(at, members)| at.elapsed() >= EVENT_INTERVAL || *members != waiting_for)
        {
            tracing::warn!(records, ?waiting_for, "removing tombstones without waiting for all members");
            *reported = Some((Instant::now(), waiting_for.clone()));
            emit(Event::TombstonesForcedOut {
                records: usize::try_from(records).unwrap_or(usize::MAX),
                waiting_for,
            });
        }
    }
}
