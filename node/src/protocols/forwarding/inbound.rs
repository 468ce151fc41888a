//! The inbound barrier, which waits for the writes that the other members have answered so far.
//!
//! In a *round*, one member is asked to reply once its replication log is acknowledged. That needs no clocks. Commands
//! that wait at the same time share a round.

use std::sync::Arc;
use std::time::Duration;

use rumour_transport::Peer;
use smallvec::SmallVec;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{AwaitDelivery, AwaitReplication, ForwardingService, lag_limit};
use crate::base::lite::is_lite;
use crate::base::timeouts::{BRIEF_WAIT, SILENCE_LIMIT};
use crate::protocols::peers::Rpc;
use crate::protocols::peers::send_queue::gather;

/// A member is nearby if its least round trip is shorter. Unlike the average, that does not grow under load.
const NEARBY_ROUND_TRIP: Duration = Duration::from_millis(5);

/// The members whose writes a command waits for, and the nodes that must have those writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InboundBarrier {
    pub(crate) includes_far: bool,
    /// Whether all members must have the writes, because the command fetches a key from one of them.
    pub(crate) is_for_all: bool,
}

impl InboundBarrier {
    /// Returns the barrier that waits for everything that either of the two waits for.
    pub(crate) fn union(self, other: Self) -> Self {
        Self {
            includes_far: self.includes_far || other.includes_far,
            is_for_all: self.is_for_all || other.is_for_all,
        }
    }
}

/// The rounds with one member, which are numbered from 1 and run one at a time. Does no I/O.
#[derive(Debug, Default)]
struct Rounds {
    begun: u64,
    ended: u64,
    /// The number of commands that wait for the next round.
    waiting: usize,
    /// Whether the latest round has failed. Rounds then continue without commands, until one succeeds.
    is_late: bool,
    is_running: bool,
}

impl Rounds {
    /// Returns the round that a new command waits for. The running one may have missed a write.
    fn request(&mut self) -> u64 {
        self.waiting += 1;
        self.begun + 1
    }

    fn begin(&mut self) {
        self.begun += 1;
        self.waiting = 0;
    }

    /// Returns whether another round is due.
    fn handle_end(&mut self, has_succeeded: bool) -> bool {
        self.ended = self.begun;
        self.is_late = !has_succeeded;
        self.is_running = self.is_late || self.waiting > 0;
        self.is_running
    }

    fn releases(&self, round: u64) -> bool {
        self.is_late || self.ended >= round
    }
}

/// The rounds of one connection.
pub(super) struct InboundLog {
    pub(super) peer: Peer,
    is_for_all: bool,
    rounds: watch::Sender<Rounds>,
}

impl InboundLog {
    async fn run(self: Arc<Self>, me: u64) {
        loop {
            gather(|| self.rounds.borrow().waiting).await;
            self.rounds.send_if_modified(|rounds| {
                rounds.begin();
                false
            });
            let has_succeeded = self.ask(me).await;
            let mut is_due = false;
            self.rounds.send_modify(|rounds| is_due = rounds.handle_end(has_succeeded));
            if !is_due || !has_succeeded && !self.peer.is_open() {
                return;
            }
            if !has_succeeded {
                sleep(BRIEF_WAIT).await;
            }
        }
    }

    async fn ask(&self, me: u64) -> bool {
        let peer = &self.peer;
        if self.is_for_all {
            // The member may itself wait that long for a third one.
            AwaitReplication.send(peer, 2 * lag_limit(peer)).await.is_ok()
        } else {
            AwaitDelivery(me).send(peer, lag_limit(peer)).await.unwrap_or(false)
        }
    }
}

impl ForwardingService {
    /// Waits for the members that are not late. Lite nodes are not asked, because an owner has their answered writes.
    pub(crate) async fn pass_inbound_barrier(&self, barrier: InboundBarrier) {
        let is_asked = |peer: &Peer| {
            !is_lite(peer.info().incarnation)
                && (barrier.includes_far || peer.least_rtt() < NEARBY_ROUND_TRIP)
        };
        let mut requested = SmallVec::<_, 4>::new();
        for peer in self.peers.met().into_iter().filter(is_asked) {
            let log = self.inbound_log(peer, barrier.is_for_all);
            requested.push((self.request_round(&log), log));
        }
        for (round, log) in requested {
            let mut rounds = log.rounds.subscribe();
            // No round runs once this node has stopped.
            _ = timeout(SILENCE_LIMIT, rounds.wait_for(|rounds| rounds.releases(round))).await;
        }
    }

    fn inbound_log(&self, peer: Peer, is_for_all: bool) -> Arc<InboundLog> {
        let mut logs = self.inbound.lock();
        let name = (peer.info().incarnation, is_for_all);
        if let Some(log) = logs.get(&name).filter(|log| log.peer.since() == peer.since()) {
            return log.clone();
        }
        let log = Arc::new(InboundLog { peer, is_for_all, rounds: watch::Sender::default() });
        logs.insert(name, log.clone());
        log
    }

    fn request_round(&self, log: &Arc<InboundLog>) -> u64 {
        let mut round = 0;
        let mut was_running = true;
        log.rounds.send_if_modified(|rounds| {
            round = rounds.request();
            was_running = std::mem::replace(&mut rounds.is_running, true);
            false
        });
        if !was_running {
            self.peers.spawn(log.clone().run(self.replica.incarnation));
        }
        round
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_waits_for_a_round_that_begins_after_it() {
        let mut rounds = Rounds::default();
        let first = [rounds.request(), rounds.request()];
        rounds.begin();
        let second = rounds.request();
        assert!(rounds.handle_end(true));
        assert!(first.into_iter().all(|round| rounds.releases(round)) && !rounds.releases(second));

        rounds.begin();
        assert!(!rounds.handle_end(true));
        assert!(rounds.releases(second));
    }

    #[test]
    fn late_member_delays_no_command_until_a_round_succeeds() {
        let mut rounds = Rounds::default();
        rounds.begin();
        let queued = rounds.request();
        assert!(rounds.handle_end(false));
        assert!(rounds.releases(queued));

        rounds.begin();
        assert!(!rounds.handle_end(true));
        let next = rounds.request();
        assert!(!rounds.releases(next));
    }
}
