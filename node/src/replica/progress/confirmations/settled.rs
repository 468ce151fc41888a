//! The time through which all owners had this node's entries a moment ago, before any move that it learns of now.
//!
//! A new owner copies from the former ones, and may start before this node knows that. It cannot have copied a value that
//! lacks a write which they all had by then. The watermark would prove the same, but is a minute or more behind.

use std::collections::VecDeque;
use std::time::Duration;

use rumour_crdt::Hlc;

use crate::replica::progress::later;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
const REPORT_MARGIN: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct SettledTime {
    current: Hlc,
    /// The samples that are too recent, oldest first.
    waiting: VecDeque<Sample>,
}

#[derive(Debug)]
struct Sample {
    taken_at: Hlc,
    confirmed_until: Hlc,
}

impl SettledTime {
    pub(super) fn get(&self) -> Hlc {
        self.current
    }

    /// Returns the time through which all owners had this node's entries shortly before `time`. The margin covers the
    /// moment between a member's adoption of a configuration and its report.
    pub(super) fn before(&self, time: Hlc) -> Hlc {
        let sample = self.waiting.iter().rfind(|sample| later(sample.taken_at, REPORT_MARGIN) < time);
        sample.map_or(Hlc::ZERO, |sample| sample.confirmed_until)
    }

    pub(super) fn is_sample_due(&self, clock: Hlc) -> bool {
        self.waiting.back().map_or(clock.millis() > 0, |last| later(last.taken_at, SAMPLE_INTERVAL) <= clock)
    }

    /// Records that this node has no entries yet. The earlier writes reach it as copies, and the owners that it copies
    /// from answer for them. Has no effect after the first sample.
    pub(super) fn handle_start(&mut self, clock: Hlc) {
        if self.waiting.is_empty() {
            self.current = clock;
        }
    }

    /// Records that every entry up to `confirmed_until` is confirmed now. The sample counts after `delay`.
    pub(super) fn handle_sample(&mut self, confirmed_until: Hlc, clock: Hlc, delay: Duration) {
        while let Some(sample) = self.waiting.pop_front_if(|sample| later(sample.taken_at, delay) <= clock) {
            self.current = sample.confirmed_until;
        }
        self.waiting.push_back(Sample { taken_at: clock, confirmed_until: confirmed_until.min(clock) });
    }

    /// Handles a write that has arrived since the samples were taken, and that they therefore do not cover.
    pub(super) fn handle_late_write(&mut self, just_before: Hlc) {
        self.current = self.current.min(just_before);
        for sample in &mut self.waiting {
            sample.confirmed_until = sample.confirmed_until.min(just_before);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELAY: Duration = Duration::from_secs(2);

    fn at(second: u64) -> Hlc {
        Hlc::from_parts(second * 1_000, 0)
    }

    #[test]
    fn sample_counts_after_the_delay_and_never_covers_a_later_arrival() {
        let mut settled = SettledTime::default();
        settled.handle_start(at(10));
        let sample = |settled: &mut SettledTime, second| {
            settled.handle_sample(at(second - 1), at(second), DELAY);
            settled.get()
        };
        let times = [10, 11, 13, 14].map(|second| sample(&mut settled, second));
        assert_eq!(times, [10, 10, 10, 10].map(at));
        assert_eq!(sample(&mut settled, 16), at(13));

        settled.handle_late_write(at(5));

        assert_eq!(settled.get(), at(5));
        assert_eq!([18, 20].map(|second| sample(&mut settled, second)), [5, 17].map(at));
    }
}
