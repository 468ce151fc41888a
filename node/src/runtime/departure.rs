//! Announces a stop or a leave, and keeps the node serving for as long as the others need it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use rumour_transport::{PeerInfo, RequestRefused};
use tokio::time::{Instant, sleep};

use super::Runtime;
use crate::base::timeouts::STALL_TIMEOUT;
use crate::cluster::configuration::{StopNotice, StopStage, StopStep};
use crate::cluster::placement::RingEpoch;
use crate::protocols::peers::{Jobs, Rpc, Serve, VERSION_6};
use crate::replica::snapshot::SnapshotError;

const TICK: Duration = Duration::from_millis(10);
/// How long a leaving node waits while its handover makes no progress.
const HAND_OVER_STALL: Duration = STALL_TIMEOUT.saturating_mul(3);
/// Takes the place of a longer timeout, whose end an `Instant` may be unable to hold.
const UNLIMITED: Duration = Duration::from_secs(365 * 24 * 3600);
/// How long a node waits in total for others that stop with it, apart from their snapshots.
pub(super) const WAIT_BUDGET: Duration = Duration::from_secs(5);
// The total wait at which each stage ends. A slow peer must leave the others time for the later stages.
const SEALED_BY: Duration = Duration::from_millis(3_250);
const CLOSED_BY: Duration = Duration::from_secs(4);
const SAVED_BY: Duration = Duration::from_millis(4_500);
/// How long a stop delays its snapshot, so that nodes that are stopped together share one.
const GATHERING: Duration = Duration::from_millis(250);

/// The way in which a node is asked to go.
pub(super) struct Departure<'a> {
    pub(super) is_leave: bool,
    /// Completes when the node should hand over only what the others cannot do without.
    pub(super) hurry: Shared<BoxFuture<'a, ()>>,
    /// How long the handover may go on after that.
    pub(super) timeout: Duration,
    /// Whether to take snapshots. If it is `None`, the settings decide.
    pub(super) saves: Option<bool>,
}

impl Departure<'_> {
    pub(super) fn handover_end(&self, hurried_at: Instant) -> Instant {
        hurried_at + self.timeout.min(UNLIMITED)
    }
}

/// The reason why a node no longer needs to serve.
pub(super) enum Release {
    /// Other nodes keep running.
    OthersStay {
        /// The result of the snapshot before the handover.
        saved: Result<(), SnapshotError>,
        /// When the time for the handover ends, if the node is hurried.
        handover_ends: Option<Instant>,
    },
    /// All connected nodes stop. This has the part of [`WAIT_BUDGET`] that is spent.
    AllStop(Duration),
}

/// Changes whenever a handover advances.
#[derive(PartialEq, Eq)]
struct HandoverProgress {
    epoch: Option<RingEpoch>,
    synced: Option<u64>,
}

impl Runtime {
    /// Announces the stop, and returns once the node may close or has run out of time.
    pub(super) async fn await_release(self: &Arc<Self>, departure: &Departure<'_>) -> Release {
        if self.peers.stop.is_cancelled() {
            return Release::OthersStay { saved: Ok(()), handover_ends: None };
        }
        self.replica.cluster.lock().set_stop_stage(StopStage::Announced);
        if self.replica.is_lite() {
            return Release::OthersStay { saved: Ok(()), handover_ends: None };
        }
        if departure.is_leave {
            tracing::info!("handing over this node's slots before leaving");
        }
        let announced = Instant::now();
        self.peers.spawn(self.clone().notice_loop());
        let may_take_time = !(departure.is_leave && departure.timeout.is_zero());
        let mut must_save = may_take_time && self.snapshots.saves_at_stop(departure.saves);
        if must_save && !departure.is_leave {
            sleep(GATHERING).await;
        }

        let mut saved = Ok(());
        let mut hurried_at = None;
        let mut progress = self.handover_progress();
        let mut progressed_at = Instant::now();
        let mut waited = Duration::ZERO;
        while !self.peers.stop.is_cancelled() {
            let now = Instant::now();
            hurried_at = hurried_at.or_else(|| departure.hurry.clone().now_or_never().map(|()| now));
            if std::mem::replace(&mut progress, self.handover_progress()) != progress {
                progressed_at = now;
            }
            let is_overdue =
                hurried_at.map_or(now - progressed_at >= HAND_OVER_STALL, |at| now - at >= departure.timeout);

            let now_ms = self.replica.clock.wall_ms();
            let step = self.replica.cluster.lock().stop_step(hurried_at.is_none(), now, now_ms);
            match step {
                StopStep::StopAll => return Release::AllStop(waited),
                StopStep::AwaitSeals if waited >= SEALED_BY => return Release::AllStop(waited),
                StopStep::AwaitAnswers | StopStep::AwaitSeals => {
                    waited = SEALED_BY.min(waited + self.wait_tick().await);
                    continue;
                }
                StopStep::AwaitSuccessor if is_overdue => return Release::AllStop(waited),
                // The snapshot comes first, because the process may be killed during the handover.
                _ if must_save && hurried_at.is_some() && self.replica.cluster.lock().may_be_succeeded() => {
                    saved = self.snapshots.snapshot_at_stop(announced, Duration::ZERO).await;
                    must_save = false;
                    hurried_at = None;
                }
                // The snapshot of another node's stop would fail without this node.
                StopStep::Exit if is_overdue || !self.snapshots.is_saving() || !self.does_any_peer_stop() => {
                    break;
                }
                _ if is_overdue => {
                    tracing::warn!("no node took over in time: stopping without handing over the slots");
                    break;
                }
                StopStep::HandOver => self.ask_for_removal(),
                StopStep::Exit | StopStep::AwaitCatchUp | StopStep::AwaitSuccessor => {}
            }
            // Some node may stay, so the stop of all nodes has not begun.
            waited = Duration::ZERO;
            sleep(TICK).await;
        }
        let handover_ends = hurried_at.map(|at| departure.handover_end(at));
        Release::OthersStay { saved, handover_ends }
    }

    /// Enters a stage of the whole cluster's stop, and waits for the peers to reach it.
    pub(super) async fn reach_together(&self, stage: StopStage, waited: &mut Duration) {
        self.replica.cluster.lock().set_stop_stage(stage);
        let limit = if stage == StopStage::Closed { CLOSED_BY } else { SAVED_BY };
        let is_awaited = |peer: StopStage| match stage {
            StopStage::Closed => peer.is_unclosed(),
            _ => peer != StopStage::Saved,
        };
        while *waited < limit && self.replica.cluster.lock().peer_stop_stages().any(is_awaited) {
            *waited = limit.min(*waited + self.wait_tick().await);
        }
    }

    pub(super) async fn await_last_notice(&self, patience: Duration) {
        let deadline = Instant::now() + patience;
        while Instant::now() < deadline
            && !self.peers.stop.is_cancelled()
            && !self.replica.cluster.lock().unnotified_peers().is_empty()
        {
            sleep(TICK).await;
        }
    }

    /// Waits for a tick. Returns its length, or zero while a snapshot is being taken.
    async fn wait_tick(&self) -> Duration {
        let began = Instant::now();
        sleep(TICK).await;
        if self.snapshots.is_saving() && !self.peers.stop.is_cancelled() {
            Duration::ZERO
        } else {
            began.elapsed()
        }
    }

    fn does_any_peer_stop(&self) -> bool {
        self.replica.cluster.lock().peer_stop_stages().next().is_some()
    }

    fn ask_for_removal(self: &Arc<Self>) {
        if self.replica.cluster.lock().depart() {
            tracing::info!("asking the remaining nodes to take over this node's slots");
            self.peers.trace_progress(format_args!("asks for its removal"));
            self.broadcast_cluster_state();
        }
    }

    fn handover_progress(&self) -> HandoverProgress {
        let counters = &self.replica.counters;
        // Slots move by sync. Replication is no progress, because clients can keep it busy forever.
        let synced = counters.sync_entries_sent.get()
            + counters.sync_entries_handed.get()
            + self.services.sync.peer_copy_reports();
        let cluster = self.replica.cluster.lock();
        HandoverProgress {
            epoch: cluster.progress().known.map(|(_, epoch)| epoch),
            synced: cluster.is_handing_over().then_some(synced),
        }
    }

    /// Sends each stage of the stop to all peers, also to those that connect later.
    async fn notice_loop(self: Arc<Self>) {
        let sending = Jobs::default();
        loop {
            let due = self.replica.cluster.lock().unnotified_peers();
            for incarnation in due {
                sending.spawn(&self.peers, incarnation, self.clone().send_notice(incarnation));
            }
            sleep(TICK).await;
        }
    }

    async fn send_notice(self: Arc<Self>, incarnation: u64) {
        let Some(peer) = self.peers.by_incarnation(incarnation) else { return };
        let notice = self.replica.cluster.lock().stop_notice();
        if let Ok(reply) = notice.send(&peer, STALL_TIMEOUT).await {
            self.replica.cluster.lock().handle_stop_reply(incarnation, &notice, &reply);
        }
    }
}

impl Rpc for StopNotice {
    const KIND: u8 = 140;
    const SINCE: u16 = VERSION_6;
    type Reply = Self;
}

impl Serve<StopNotice> for Runtime {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        notice: StopNotice,
    ) -> Result<StopNotice, RequestRefused> {
        self.replica.cluster.lock().handle_stop_notice(from.incarnation, &notice);
        // Another node that is still handing over may have the sender's slots.
        if matches!(notice.stage, StopStage::Exiting { abandons_slots: true })
            && self.replica.cluster.lock().has_abandoned_slots()
        {
            self.snapshots.record_lost_slots();
        }
        Ok(self.replica.cluster.lock().stop_notice())
    }
}
