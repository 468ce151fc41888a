//! The wall clock of a simulated node: virtual time with injected errors.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::net::FixedTime;

/// One node's wall clock. Cheap to clone; all clones are the same clock.
///
/// It follows tokio's paused clock from a common start time, plus an offset that [`jump`](Self::jump) changes
/// and a drift that [`set_drift`](Self::set_drift) sets.
#[derive(Debug, Clone)]
pub struct SimClock {
    started: Instant,
    error: Arc<Mutex<ClockError>>,
    /// The rate of the node's steady clock, if it differs from that of virtual time.
    steady_rate: Arc<OnceLock<f64>>,
}

/// The error of a clock as a function of the true time since the start of the run.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct ClockError {
    /// Error at `since_ms`, in microseconds.
    error_us: i64,
    since_ms: u64,
    drift_ppm: i32,
}

impl ClockError {
    fn at_us(&self, elapsed_ms: u64) -> i64 {
        let drifted_ms = i64::try_from(elapsed_ms.saturating_sub(self.since_ms)).unwrap_or(i64::MAX);
        // One part per million of a millisecond is a nanosecond.
        self.error_us.saturating_add(drifted_ms.saturating_mul(i64::from(self.drift_ppm)) / 1000)
    }

    fn settle(&mut self, elapsed_ms: u64) {
        *self = Self { error_us: self.at_us(elapsed_ms), since_ms: elapsed_ms, drift_ppm: self.drift_ppm };
    }
}

impl SimClock {
    /// Creates an accurate clock. `started` is the start of the run, so that all clocks of a run agree.
    pub fn new(started: Instant) -> Self {
        Self { started, error: Arc::default(), steady_rate: Arc::default() }
    }

    /// Returns this clock's time in milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> u64 {
        let elapsed_ms = self.elapsed_ms();
        let right_ms = FixedTime::UNIX_SECONDS * 1000 + elapsed_ms;
        right_ms.saturating_add_signed(self.error.lock().at_us(elapsed_ms).div_euclid(1000))
    }

    /// Returns the true time in milliseconds since the Unix epoch.
    pub fn right_ms(&self) -> u64 {
        FixedTime::UNIX_SECONDS * 1000 + self.elapsed_ms()
    }

    /// Moves the clock by `ms`, backwards if negative.
    pub fn jump(&self, ms: i64) {
        let mut error = self.error.lock();
        error.settle(self.elapsed_ms());
        error.error_us = error.error_us.saturating_add(ms.saturating_mul(1000));
    }

    /// Makes the clock run fast by `ppm` parts per million from now on, or slow if negative.
    pub fn set_drift(&self, ppm: i32) {
        let mut error = self.error.lock();
        error.settle(self.elapsed_ms());
        error.drift_ppm = ppm;
    }

    /// Makes the node's steady clock run at `rate` times the true rate. Only the first call has an effect, and it
    /// must precede the node's first start.
    pub(crate) fn set_steady_rate(&self, rate: f64) {
        self.steady_rate.get_or_init(|| rate);
    }

    /// Reads the steady clock, if it has its own rate.
    pub(crate) fn steady_ms(&self) -> Option<u64> {
        self.steady_rate.get().map(|rate| self.started.elapsed().mul_f64(*rate).as_millis() as u64)
    }

    /// Removes the clock's offset and drift.
    pub fn correct(&self) {
        *self.error.lock() = ClockError::default();
    }

    /// Returns the milliseconds by which the clock is ahead of the true time. Negative if it is behind.
    pub fn error_ms(&self) -> i64 {
        self.error.lock().at_us(self.elapsed_ms()).div_euclid(1000)
    }

    fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn follows_virtual_time_and_its_own_errors() {
        let clock = SimClock::new(Instant::now());
        let begin = clock.now_ms();
        tokio::time::advance(Duration::from_secs(10)).await;
        assert_eq!(clock.now_ms() - begin, 10_000);

        clock.jump(-3_000);
        assert_eq!((clock.now_ms() - begin, clock.error_ms()), (7_000, -3_000));

        clock.set_drift(-100);
        tokio::time::advance(Duration::from_secs(20_000)).await;
        assert_eq!(clock.error_ms(), -5_000);
        clock.set_drift(0);
        tokio::time::advance(Duration::from_secs(20_000)).await;
        assert_eq!(clock.error_ms(), -5_000);

        clock.correct();
        assert_eq!(clock.now_ms() - begin, 40_010_000);
    }
}
