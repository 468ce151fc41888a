//! Reads peers' clocks over the network, and checks this node's clock against them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rumour_transport::{Peer, PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::base::lite::is_lite;
use crate::base::timeouts::REPLY_TIMEOUT;
use crate::protocols::peers::{PeerError, Peers, Rpc, Serve, VERSION_6};
use crate::replica::Replica;
use crate::replica::clock::{ClockChange, SkewSample};
use crate::replica::report::events::Event;

/// The interval between clock checks, and so the longest time that a wall clock change goes unnoticed.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The number of clock checks between two rounds of readings.
const JUDGEMENTS_PER_ROUND: u32 = 8;
/// The maximum number of peers whose clocks are read in one round. The rest are read in later rounds.
const PEERS_PER_ROUND: usize = 16;
/// The number of peers whose clocks are read in a round while no clock is in doubt. Each node notices a jump of its own
/// clock without a reading, and drift is slow.
const PEERS_PER_CALM_ROUND: usize = 6;
/// In a large cluster, more peers are read, so that each has its turn within this many rounds.
const ROUNDS_PER_TURN: usize = 7;
/// The timeout for a clock reading. A slower reading is too imprecise to use.
const READING_TIMEOUT: Duration = REPLY_TIMEOUT;
/// The number of attempts to read the clock of a peer that a join waits for.
const ATTEMPTS: usize = 3;

/// Compares this node's clock with those of its peers.
#[derive(Clone)]
pub(super) struct ClockMonitor {
    peers: Arc<Peers>,
    replica: Arc<Replica>,
}

impl ClockMonitor {
    pub(super) fn new(peers: &Arc<Peers>) -> Self {
        Self { peers: peers.clone(), replica: peers.replica.clone() }
    }

    /// Checks the clocks several times a second. Reads peers' clocks every two seconds, or immediately if a
    /// clock's status may be about to change.
    pub(super) async fn run(self) {
        let mut tick = interval(CLOCK_CHECK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut until_round = JUDGEMENTS_PER_ROUND;
        let mut turn = 0;
        let mut lead_ms = 0;
        loop {
            tick.tick().await;
            self.clocks_changed(self.replica.clock.judge());
            let before_ms = std::mem::replace(&mut lead_ms, self.replica.clock.lead_ms());
            if Duration::from_millis(lead_ms.saturating_sub(before_ms)) > self.replica.clock.max_skew() {
                tracing::warn!(
                    lead_ms,
                    "the clocks were set back: the cluster continues from its earlier time, and slowly returns to theirs"
                );
            }
            self.replica.fanout.requeue_refused(Instant::now());
            self.replica.fanout.sample_lag(Instant::now());
            self.replica.tracer.iter().for_each(|tracer| tracer.forget_old(Instant::now()));
            until_round -= 1;
            if until_round == 0 || self.replica.clock.is_in_doubt() {
                until_round = JUDGEMENTS_PER_ROUND;
                self.forget_former_clocks();
                self.read_clocks(&mut turn);
            }
        }
    }

    /// A member that crashes never says goodbye, so its clock is forgotten once it has been removed.
    fn forget_former_clocks(&self) {
        let mut current =
            BTreeSet::from_iter(self.peers.connected_owners().iter().map(|peer| peer.node().clone()));
        let Some(known) = self.replica.cluster.lock().configuration().cloned() else { return };
        current.extend(known.members().iter().map(|member| member.node.clone()));
        self.replica.clock.forget_former(&current);
    }

    fn read_clocks(&self, turn: &mut usize) {
        let peers = self.peers.connected_owners();
        let wanted = if self.replica.clock.is_in_doubt() {
            PEERS_PER_ROUND
        } else {
            peers.len().div_ceil(ROUNDS_PER_TURN).clamp(PEERS_PER_CALM_ROUND, PEERS_PER_ROUND)
        };
        let count = peers.len().min(wanted);
        for offset in 0..count {
            let peer = peers[(*turn + offset) % peers.len()].clone();
            let monitor = self.clone();
            self.peers.spawn(async move {
                monitor.measure(&peer).await;
            });
        }
        *turn = turn.wrapping_add(count);
    }

    /// Reads a peer's clock once. Returns whether the reading was usable.
    pub(super) async fn measure(&self, peer: &Peer) -> bool {
        // The clock of a lite node has no vote either.
        if is_lite(peer.info().incarnation) {
            return true;
        }
        let clock = &self.replica.clock;
        let sent_ms = clock.steady_ms();
        let asked = if ReadTime::is_supported_by(peer) {
            ReadTime.send(peer, READING_TIMEOUT).await
        } else {
            ReadClock.send(peer, READING_TIMEOUT).await.map(|reading| (reading.wall_ms, Some(0)))
        };
        let received_ms = clock.steady_ms();
        if matches!(asked, Err(PeerError::Codec(_))) {
            self.replica.counters.refused_messages.add(1);
        }
        let Ok((wall_ms, lead_ms)) = asked else { return false };
        clock.read(peer.info(), SkewSample { sent_ms, received_ms, wall_ms, lead_ms })
    }

    /// Reads a peer's clock, retrying in case the network is slow at first.
    pub(super) async fn measure_with_retries(&self, peer: &Peer) -> bool {
        for _ in 0..ATTEMPTS {
            if self.measure(peer).await {
                return true;
            }
        }
        false
    }

    /// Logs and emits events for clocks that have become faulty or have recovered.
    pub(super) fn clocks_changed(&self, changes: Vec<ClockChange>) {
        for ClockChange { node, fault_ms } in changes {
            let own = node.is_none();
            let node = node.unwrap_or_else(|| self.replica.node.clone());
            match fault_ms {
                Some(off_ms) => {
                    tracing::warn!(%node, own, off_ms, "a clock differs too much from the peers' median: that node refuses writes until it is corrected");
                    self.replica.emit(Event::ClockFault { node, off_ms });
                }
                None => {
                    tracing::info!(%node, own, "a clock is correct again");
                    self.replica.emit(Event::ClockRight { node });
                }
            }
        }
    }
}

/// Asks for a peer's wall clock, and for its [vote](crate::replica::clock::NodeClock::vote) for the lead over it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReadTime;

impl Rpc for ReadTime {
    const KIND: u8 = 6;
    const SINCE: u16 = VERSION_6 + 1;
    const MEMBERS_ONLY: bool = false;
    type Reply = (u64, Option<i64>);
}

impl Serve<ReadTime> for Peers {
    async fn serve(
        self: &Arc<Self>,
        _: &PeerInfo,
        _: ReadTime,
    ) -> Result<(u64, Option<i64>), RequestRefused> {
        Ok(self.replica.clock.vote())
    }
}

/// Asks for the wall clock of a peer of wire version 6, whose time has no lead.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReadClock;

impl Rpc for ReadClock {
    const KIND: u8 = 5;
    const SINCE: u16 = VERSION_6;
    const MEMBERS_ONLY: bool = false;
    type Reply = ClockReading;
}

/// An uncorrected reading of a node's wall clock, which the requester compares with other clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClockReading {
    /// Milliseconds since the Unix epoch.
    pub(crate) wall_ms: u64,
}

impl Serve<ReadClock> for Peers {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, _: ReadClock) -> Result<ClockReading, RequestRefused> {
        Ok(ClockReading { wall_ms: self.replica.clock.wall_ms() })
    }
}
