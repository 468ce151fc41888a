//! Limits the bytes in flight to what a link delivers in a few seconds, so that frames do not become too old on the way.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// The time within which the bytes in flight should be acknowledged.
pub(super) const FLIGHT_TARGET: Duration = Duration::from_secs(2);
/// The budget of a link that is very slow or has not been measured.
const BUDGET_BYTES_MIN: usize = 32 * 1024;

#[derive(Debug, Default)]
pub(super) struct Pace {
    frames: VecDeque<SentFrame>,
    bytes: usize,
    /// The number of bytes that the link delivers within the target.
    measured_bytes: usize,
}

#[derive(Debug)]
struct SentFrame {
    at: Instant,
    bytes: usize,
    bytes_ahead: usize,
}

impl Pace {
    pub(super) fn sent(&mut self, at: Instant, bytes: usize) {
        self.frames.push_back(SentFrame { at, bytes, bytes_ahead: self.bytes });
        self.bytes += bytes;
    }

    pub(super) fn acknowledged(&mut self, now: Instant) {
        let Some(frame) = self.frames.pop_front() else { return };
        self.bytes -= frame.bytes;
        let taken = (now - frame.at).max(Duration::from_micros(1));
        let bytes =
            ((frame.bytes_ahead + frame.bytes) as f64 * FLIGHT_TARGET.div_duration_f64(taken)) as usize;
        // A frame that was in time may not have filled the link.
        self.measured_bytes = if taken > FLIGHT_TARGET { bytes } else { bytes.max(self.measured_bytes) };
    }

    /// Returns when the oldest frame in flight was sent.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.frames.front().map(|frame| frame.at)
    }

    pub(super) fn has_room(&self) -> bool {
        self.bytes < self.budget()
    }

    /// Returns whether a frame of this size may become too old by itself.
    pub(super) fn is_slow_for(&self, bytes: usize) -> bool {
        bytes / 2 > self.budget()
    }

    fn budget(&self) -> usize {
        self.measured_bytes.max(BUDGET_BYTES_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_follows_the_rate_of_the_link_but_not_of_small_frames() {
        const FRAME: usize = 200_000;
        let now = Instant::now();
        let mut pace = Pace::default();
        assert!(pace.is_slow_for(FRAME));
        for (bytes, taken_ms, is_slow) in [(FRAME, 100, false), (10, 100, false), (FRAME, 20_000, true)] {
            pace.sent(now, bytes);
            pace.acknowledged(now + Duration::from_millis(taken_ms));
            assert_eq!(pace.is_slow_for(FRAME), is_slow);
        }
        assert!(pace.has_room());
        pace.sent(now, FRAME);
        assert!(!pace.has_room());
    }
}
