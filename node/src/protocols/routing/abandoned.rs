//! Notices the pauses and handovers during which clients may have given up on their commands.
//!
//! Such a client has continued at another node, so its old command would undo newer ones. That is true of unrouted
//! commands too, so pauses are detected even if the node takes no part in the election.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::primaries::PAUSE_MS;
use super::{Primary, RoutingService};
use crate::base::partition::Partition;

/// The interval at which a running node records the time.
const PULSE_MS: u64 = 100;
/// How long the choice of a cluster's first primaries may take before it counts as a handover.
const FIRST_ELECTION_LIMIT: Duration = Duration::from_secs(2);

/// All times in milliseconds are steady times, which also advance while the machine is suspended.
#[derive(Default)]
pub(super) struct Disruptions {
    /// Whether the clients could turn to another node.
    is_replaceable: AtomicBool,
    /// The latest time at which the process was running.
    pulse_ms: AtomicU64,
    /// The end of the latest pause, or 0.
    resumed_ms: AtomicU64,
    /// Held while those times change, so that a pause is recorded once.
    recording: Mutex<()>,
    resumed: Notify,
    /// When this node learned that the cluster needs primaries.
    first_election: OnceLock<Instant>,
}

impl Disruptions {
    /// Records that the process is running. Commands call this too, because they may be the first to run after a pause.
    fn handle_time(&self, now_ms: u64) {
        if now_ms < self.pulse_ms.load(SeqCst) + PULSE_MS {
            return;
        }
        let _recording = self.recording.lock();
        let pause_ms = now_ms.saturating_sub(self.pulse_ms.load(SeqCst));
        if pause_ms >= PAUSE_MS && self.is_replaceable.load(SeqCst) {
            self.resumed_ms.store(now_ms, SeqCst);
            self.resumed.notify_waiters();
        }
        // A thread that sees the new pulse must also see the pause.
        self.pulse_ms.fetch_max(now_ms, SeqCst);
    }

    /// Records that the cluster needs primaries.
    pub(super) fn handle_need(&self, now: Instant) {
        self.first_election.get_or_init(|| now);
    }
}

/// Ends the detection when it is dropped, because a stopped node has no pulse.
struct PulseGuard<'a>(&'a Disruptions);

impl Drop for PulseGuard<'_> {
    fn drop(&mut self) {
        self.0.is_replaceable.store(false, SeqCst);
    }
}

impl RoutingService {
    /// Keeps the pulse. It takes no lock that a command holds for long, so a long script is not a pause.
    pub(crate) async fn detect_pauses(self: Arc<Self>) {
        let replica = &self.peers.replica;
        let _guard = PulseGuard(&self.disruptions);
        let _thread = self.start_pulse_thread();
        loop {
            self.disruptions.handle_time(replica.clock.steady_ms());
            let has_others = replica.fanout.has_peers()
                || replica.cluster.lock().owners().is_some_and(|it| it.configuration().members().len() > 1);
            self.disruptions.is_replaceable.store(has_others, SeqCst);
            sleep(Duration::from_millis(PULSE_MS)).await;
        }
    }

    /// Keeps the pulse while every worker is busy, because closing all connections would only add to an overload. The
    /// thread ends when the result is dropped.
    fn start_pulse_thread(&self) -> Option<SyncSender<()>> {
        let replica = &self.peers.replica;
        // A lease lapses during such a stall, as in a pause. A runtime with one thread may run in virtual time.
        if replica.partition == Partition::Majority
            || Handle::current().runtime_flavor() != RuntimeFlavor::MultiThread
        {
            return None;
        }
        let (stop, stopped) = sync_channel(0);
        let disruptions = self.disruptions.clone();
        let steady_ms = replica.clock.steady_reader();
        let pulse = move || {
            while stopped.recv_timeout(Duration::from_millis(PULSE_MS)) == Err(RecvTimeoutError::Timeout) {
                disruptions.handle_time(steady_ms());
            }
        };
        if let Err(error) = std::thread::Builder::new().name("rumour-pulse".into()).spawn(pulse) {
            tracing::warn!(%error, "cannot start a thread: an overload may close the clients' connections");
        }
        Some(stop)
    }

    /// Returns the steady time at which the latest pause ended, or 0. Pauses of a single node do not count.
    #[inline]
    pub(crate) fn resumed_ms(&self) -> u64 {
        if self.disruptions.is_replaceable.load(SeqCst) {
            self.disruptions.handle_time(self.peers.replica.clock.steady_ms());
        }
        self.recorded_resumed_ms()
    }

    /// Like [`resumed_ms`](Self::resumed_ms), for a caller that may run while the node is paused.
    #[inline]
    pub(crate) fn recorded_resumed_ms(&self) -> u64 {
        self.disruptions.resumed_ms.load(SeqCst)
    }

    /// Waits for the end of a pause after the one that ended at `resumed_ms`.
    pub(crate) async fn await_pause(&self, resumed_ms: u64) {
        loop {
            let resumed = self.disruptions.resumed.notified();
            if self.resumed_ms() > resumed_ms {
                return;
            }
            resumed.await;
        }
    }

    /// Returns whether a request of this age was sent before the latest pause ended.
    pub(super) fn predates_resumption(&self, age: Duration) -> bool {
        let resumed_ms = self.resumed_ms();
        let running_ms = self.peers.replica.clock.steady_ms().saturating_sub(resumed_ms);
        resumed_ms > 0 && age > Duration::from_millis(running_ms)
    }

    /// Returns whether a slot's commands wait although the cluster is healthy: it has only just begun to route, or a
    /// member has connected to their primary.
    pub(crate) fn is_routine_wait(&self, slot: u16) -> bool {
        self.disruptions.first_election.get().is_none_or(|began| began.elapsed() < FIRST_ELECTION_LIMIT)
            || self.state.read().primaries.has_just_reclaimed(slot)
    }

    /// Holds a job that this node cannot execute yet, and returns whether to try it again. After a handover the job
    /// goes back to its sender instead, because only that node can see whether the client is still waiting.
    pub(crate) async fn hold_job(self: &Arc<Self>, slot: u16, deadline: Instant) -> bool {
        while self.await_claim(slot, deadline).await {
            if self.is_routine_wait(slot) {
                return true;
            }
            if matches!(self.primary(slot), Primary::Here(_)) {
                break;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_gap_in_a_cluster_is_a_pause() {
        let disruptions = Disruptions::default();
        let resumed_at = |now_ms| {
            disruptions.handle_time(now_ms);
            disruptions.resumed_ms.load(SeqCst)
        };
        assert_eq!(resumed_at(10_000), 0);

        disruptions.is_replaceable.store(true, SeqCst);
        assert_eq!([11_500, 13_000, 14_500].map(resumed_at), [0; 3]);
        // One thread has read the clock before the pause.
        assert_eq!([30_000, 14_600, 30_500].map(resumed_at), [30_000; 3]);
    }
}
