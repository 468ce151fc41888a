//! Decides for how long after a frame a busy link lets records accumulate.
//!
//! A frame and its acknowledgement cost as much as dozens of records. A node with many peers spreads its writes over
//! many links, so under sustained load the time grows until the frames are worth their cost.

use std::time::Duration;

use tokio::time::Instant;

pub(super) const GATHERING_MIN: Duration = Duration::from_millis(1);
const GATHERING_MAX: Duration = Duration::from_millis(4);
const STEP: Duration = Duration::from_micros(250);
/// A longer time between two frames ends the load.
const PAUSE: Duration = Duration::from_millis(20);
/// The size from which a larger frame would save little.
const WORTHWHILE_BYTES: usize = 20 * 1024;

#[derive(Debug, Default)]
pub(super) struct Gathering {
    /// When the last frame was sent, and the time to gather after it.
    last: Option<(Instant, Duration)>,
}

impl Gathering {
    /// Returns the time until which the next frame may be delayed, unless it has passed.
    pub(super) fn until(&self, now: Instant) -> Option<Instant> {
        self.last.map(|(sent, delay)| sent + delay).filter(|until| now < *until)
    }

    /// Records a frame. If it `is_awaited`, a quorum may come to need the next one.
    pub(super) fn sent(&mut self, now: Instant, bytes: usize, is_awaited: bool) {
        let delay = match self.last.filter(|(sent, _)| !is_awaited && now < *sent + PAUSE) {
            None => GATHERING_MIN,
            Some((_, delay)) if bytes < WORTHWHILE_BYTES => GATHERING_MAX.min(delay + STEP),
            Some((_, delay)) => GATHERING_MIN.max(delay - STEP),
        };
        self.last = Some((now, delay));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_grows_only_while_small_frames_follow_each_other_and_nobody_waits() {
        let (mut gathering, mut now) = (Gathering::default(), Instant::now());
        let mut after = |frames: usize, apart: Duration, bytes, is_awaited| {
            for _ in 0..frames {
                now += apart;
                gathering.sent(now, bytes, is_awaited);
            }
            gathering.until(now).map(|until| until - now)
        };
        for (frames, apart, bytes, is_awaited) in
            [(1, PAUSE, 100, false), (1, STEP, 100, true), (20, STEP, WORTHWHILE_BYTES, false)]
        {
            assert_eq!(after(20, GATHERING_MAX, 100, false), Some(GATHERING_MAX));
            assert_eq!(after(frames, apart, bytes, is_awaited), Some(GATHERING_MIN));
        }
    }
}
