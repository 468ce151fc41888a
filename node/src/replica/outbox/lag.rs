//! Tracks how long the oldest record in a log has waited. Bytes are acknowledged in order, so records need no
//! timestamps for this.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// The maximum number of marks. Above it, every second mark is dropped.
const MARKS_LIMIT: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Lag {
    acknowledged: u64,
    /// Sample times, each with the value that `acknowledged` must reach to cover the bytes queued at that
    /// time.
    marks: VecDeque<(Instant, u64)>,
}

impl Lag {
    pub(super) fn acknowledge(&mut self, bytes: u64) {
        self.acknowledged += bytes;
    }

    /// Samples the queue. Must be called regularly, as the interval sets the precision of the lag. While
    /// `has_overflowed` is set, acknowledgements do not reduce the lag, because the dropped keys wait for
    /// sync.
    pub(super) fn look(&mut self, queued: usize, has_overflowed: bool, now: Instant) {
        if !has_overflowed {
            self.marks.retain(|(_, due)| queued > 0 && *due > self.acknowledged);
        }
        let due = self.acknowledged + queued as u64;
        if (queued > 0 || has_overflowed) && self.marks.back().is_none_or(|(_, last)| *last < due) {
            self.marks.push_back((now, due));
        }
        if self.marks.len() > MARKS_LIMIT {
            self.marks = self.marks.iter().copied().step_by(2).collect();
        }
    }

    pub(super) fn at(&self, now: Instant) -> Duration {
        self.marks.front().map_or(Duration::ZERO, |(since, _)| now.saturating_duration_since(*since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_the_age_of_the_oldest_record() {
        let (mut lag, start) = (Lag::default(), Instant::now());
        let at = |second: u64| start + Duration::from_secs(second);
        for second in 0..100 {
            lag.acknowledge(10);
            lag.look(30, false, at(second));
        }
        assert_eq!(lag.at(at(99)).as_secs(), 2);
        (100..1_000).for_each(|second| lag.look(second as usize, false, at(second)));
        assert_eq!(lag.at(at(999)).as_secs(), 902);
        lag.acknowledge(999);
        lag.look(0, true, at(1_000));
        assert_eq!(lag.at(at(1_000)).as_secs(), 903);
        lag.look(0, false, at(1_001));
        assert_eq!(lag.at(at(1_001)), Duration::ZERO);
    }
}
