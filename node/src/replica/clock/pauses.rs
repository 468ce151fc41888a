//! Notices that this node has not run for a while, as after `SIGSTOP`, a suspension or a long stall.
//!
//! All times are steady times, which also advance while the machine is suspended.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::{NodeClock, steady_ms};
use crate::base::lock_order::Mutex;

/// The gap between two beats after which the members may have replaced this node.
pub(crate) const PAUSE_MS: u64 = 2_000;
const BEAT_MS: u64 = 100;
/// The time of the latest beat of a pulse that is stopped.
const STOPPED: u64 = u64::MAX;

/// A reading of the steady clock, with the latest pause before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SteadyTime {
    pub(crate) now_ms: u64,
    /// The end of that pause, or 0.
    pub(crate) resumed_ms: u64,
    pub(crate) pause_ms: u64,
}

/// Finds the gaps in a series of beats. A new pulse is stopped, and has no gaps until it is started.
#[derive(Debug)]
pub(crate) struct Pulse {
    beat_ms: AtomicU64,
    resumed_ms: AtomicU64,
    pause_ms: AtomicU64,
    /// Held while those times change, so that a pause is recorded once.
    recording: Mutex<()>,
    pub(crate) resumed: Notify,
}

impl Default for Pulse {
    fn default() -> Self {
        Self {
            beat_ms: AtomicU64::new(STOPPED),
            resumed_ms: AtomicU64::new(0),
            pause_ms: AtomicU64::new(0),
            recording: Mutex::default(),
            resumed: Notify::new(),
        }
    }
}

impl Pulse {
    /// Starts the pulse, unless it is running.
    pub(crate) fn start(&self, now_ms: u64) {
        let _ = self.beat_ms.compare_exchange(STOPPED, now_ms, SeqCst, SeqCst);
    }

    fn stop(&self) {
        self.beat_ms.store(STOPPED, SeqCst);
    }

    pub(crate) fn beat(&self, now_ms: u64) {
        if now_ms < self.beat_ms.load(SeqCst).saturating_add(BEAT_MS) {
            return;
        }
        let _recording = self.recording.lock();
        let gap_ms = now_ms.saturating_sub(self.beat_ms.load(SeqCst));
        if gap_ms >= PAUSE_MS {
            self.pause_ms.store(gap_ms, SeqCst);
            self.resumed_ms.store(now_ms, SeqCst);
            self.resumed.notify_waiters();
        }
        // A thread that sees the new beat must also see the pause.
        self.beat_ms.fetch_max(now_ms, SeqCst);
    }

    /// Returns the time with the latest pause. The caller may be the first to run after one, so no timer has to fire.
    pub(crate) fn read(&self, now_ms: u64) -> SteadyTime {
        if now_ms >= self.beat_ms.load(SeqCst).saturating_add(PAUSE_MS) {
            self.beat(now_ms);
        }
        SteadyTime { now_ms, resumed_ms: self.resumed_ms(), pause_ms: self.pause_ms.load(SeqCst) }
    }

    /// Returns the end of the latest recorded pause, or 0.
    #[inline]
    pub(crate) fn resumed_ms(&self) -> u64 {
        self.resumed_ms.load(SeqCst)
    }
}

/// Stops a pulse when it is dropped.
struct PulseGuard<'a>(&'a Pulse);

impl Drop for PulseGuard<'_> {
    fn drop(&mut self) {
        self.0.stop();
    }
}

impl NodeClock {
    /// Returns the steady time, and the latest pause as peers see it: one in which no task of this node ran.
    pub(crate) fn steady_time(&self) -> SteadyTime {
        self.task_pulse.read(self.steady_ms())
    }

    /// Returns the end of the latest pause in which clients may have turned to another node, or 0.
    #[inline]
    pub(crate) fn resumed_for_clients_ms(&self) -> u64 {
        if self.client_pulse.beat_ms.load(SeqCst) != STOPPED {
            self.client_pulse.beat(self.steady_ms());
        }
        self.client_pulse.resumed_ms()
    }

    /// Keeps both pulses. `has_others` must take no lock that a command holds for long, so that a long script is no pause.
    /// If the node `outlasts_overload`, its clients are not affected while every worker is busy.
    pub(crate) async fn keep_pulses(&self, outlasts_overload: bool, has_others: impl Fn() -> bool) {
        let _guard = PulseGuard(&self.client_pulse);
        // A runtime with one thread may run in virtual time.
        let has_threads = Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread;
        let _thread = (outlasts_overload && has_threads).then(|| self.start_pulse_thread());
        self.task_pulse.start(self.steady_ms());
        loop {
            let now_ms = self.steady_ms();
            self.task_pulse.beat(now_ms);
            self.client_pulse.beat(now_ms);
            if has_others() {
                self.client_pulse.start(now_ms);
            } else {
                self.client_pulse.stop();
            }
            sleep(Duration::from_millis(BEAT_MS)).await;
        }
    }

    /// Keeps the clients' pulse during an overload, which closing their connections would only increase. The thread ends
    /// when the result is dropped.
    fn start_pulse_thread(&self) -> SyncSender<()> {
        let (stop, stopped) = sync_channel(0);
        let pulse = Arc::clone(&self.client_pulse);
        let wall = self.wall.clone();
        let began = self.began;
        let beat = move || {
            while stopped.recv_timeout(Duration::from_millis(BEAT_MS)) == Err(RecvTimeoutError::Timeout) {
                pulse.beat(steady_ms(&*wall, began));
            }
        };
        if let Err(error) = std::thread::Builder::new().name("rumour-pulse".into()).spawn(beat) {
            tracing::warn!(%error, "cannot start a thread: an overload may close the clients' connections");
        }
        stop
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_gap_in_a_running_pulse_is_a_pause() {
        let pulse = Pulse::default();
        let resumed_at = |now_ms| {
            pulse.beat(now_ms);
            pulse.resumed_ms()
        };
        assert_eq!(resumed_at(10_000), 0);

        pulse.start(10_000);
        assert_eq!([11_500, 13_000, 14_500].map(resumed_at), [0; 3]);
        // One thread has read the clock before the pause.
        assert_eq!([30_000, 14_600, 30_500].map(resumed_at), [30_000; 3]);
    }

    #[test]
    fn reader_notices_a_pause_first_but_does_not_hide_one() {
        let pulse = Pulse::default();
        pulse.start(100);
        assert_eq!(pulse.read(99 + PAUSE_MS).resumed_ms, 0);
        let now_ms = 100 + PAUSE_MS;
        assert_eq!(pulse.read(now_ms), SteadyTime { now_ms, resumed_ms: now_ms, pause_ms: PAUSE_MS });
    }
}
