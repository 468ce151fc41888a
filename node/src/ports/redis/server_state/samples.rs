//! Periodic samples, from which per-second rates and peak memory are computed.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::base::process::{memory_limit_bytes, resident_bytes};

/// Time between two samples.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// The number of samples kept. Rates are averaged over a little more than a second, as in Redis.
const SAMPLES: usize = 16;

/// Commands and bytes: totals so far, or a rate per second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Flow {
    pub(crate) commands: u64,
    pub(crate) input_bytes: u64,
    pub(crate) output_bytes: u64,
}

/// The memory of the process. Reading it from the system takes longer than all the rest of `INFO`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProcessMemory {
    pub(crate) limit_bytes: Option<u64>,
    pub(crate) resident_bytes: Option<u64>,
    read_at: Instant,
}

/// The latest samples.
#[derive(Debug, Default)]
pub(super) struct Samples {
    /// Totals at the time of each sample, the oldest first.
    passed: VecDeque<(Instant, Flow)>,
    peak_bytes: u64,
    process: Option<ProcessMemory>,
}

impl Samples {
    pub(super) fn process_memory(&mut self, now: Instant) -> ProcessMemory {
        self.process.take_if(|sample| sample.read_at + SAMPLE_INTERVAL <= now);
        *self.process.get_or_insert_with(|| ProcessMemory {
            limit_bytes: memory_limit_bytes(),
            resident_bytes: resident_bytes(),
            read_at: now,
        })
    }

    pub(super) fn take(&mut self, now: Instant, passed: Flow) {
        if self.passed.len() > SAMPLES {
            self.passed.pop_front();
        }
        self.passed.push_back((now, passed));
    }

    /// Adds a sample of the memory in use, and returns the peak.
    pub(super) fn peak(&mut self, used_bytes: u64) -> u64 {
        self.peak_bytes = self.peak_bytes.max(used_bytes);
        self.peak_bytes
    }

    /// Discards the sampled totals, so that the rates start again.
    pub(super) fn restart(&mut self) {
        self.passed.clear();
    }

    pub(super) fn per_second(&self) -> Flow {
        let (Some((from, before)), Some((to, after))) = (self.passed.front(), self.passed.back()) else {
            return Flow::default();
        };
        let millis = to.saturating_duration_since(*from).as_millis() as u64;
        let rate = |before: u64, after: u64| (1000 * (after - before)).checked_div(millis).unwrap_or(0);
        Flow {
            commands: rate(before.commands, after.commands),
            input_bytes: rate(before.input_bytes, after.input_bytes),
            output_bytes: rate(before.output_bytes, after.output_bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_the_mean_of_recent_samples() {
        let (mut samples, began) = (Samples::default(), Instant::now());
        assert_eq!(samples.per_second(), Flow::default());
        for count in 0..100u64 {
            // Nothing in the first half, then ten commands of seven bytes between two samples.
            let commands = 10 * count.saturating_sub(50);
            let passed = Flow { commands, input_bytes: 7 * commands, output_bytes: 0 };
            samples.take(began + SAMPLE_INTERVAL * count as u32, passed);
            if count == 50 {
                assert_eq!(samples.per_second(), Flow::default());
            }
        }
        assert_eq!(samples.per_second(), Flow { commands: 100, input_bytes: 700, output_bytes: 0 });
        samples.restart();
        assert_eq!(samples.per_second(), Flow::default());
    }

    #[test]
    fn peak_memory_never_decreases() {
        let mut samples = Samples::default();
        assert_eq!([5, 9, 3].map(|used| samples.peak(used)), [5, 9, 9]);
    }
}
