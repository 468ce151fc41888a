//! The *lead* of the cluster's time over its wall clocks, which keeps that time from going back when they do.
//!
//! Stamps must rise, and much else compares them with the time. Each node therefore votes for the lead that would keep
//! its own time steady, and takes the median vote. A single wrong clock is outvoted, and a new node learns the lead.

/// The lead shrinks by 1 ms in this time, which disturbs the order of writes no more than ordinary clock errors do.
const DECAY_PERIOD_MS: u64 = 250;

/// A lead over a wall clock, at some steady time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Lead {
    pub(super) ms: i64,
    /// The offset of that wall clock from steady time.
    pub(super) wall_offset_ms: i64,
    pub(super) taken_ms: u64,
}

impl Lead {
    /// Returns the lead of the same time over another wall clock. Clocks within `limit_ms` count as one, so that the
    /// errors of readings do not add up.
    pub(super) fn over(self, wall_offset_ms: i64, limit_ms: u64, now_ms: u64) -> i64 {
        let decay_ms = (now_ms / DECAY_PERIOD_MS).saturating_sub(self.taken_ms / DECAY_PERIOD_MS);
        let left_ms = self.ms.saturating_sub_unsigned(decay_ms).max(self.ms.min(0));
        let step_ms = self.wall_offset_ms - wall_offset_ms;
        if step_ms.unsigned_abs() > limit_ms { left_ms.saturating_add(step_ms) } else { left_ms }
    }
}

/// Returns the lead for which a majority has voted at least. A lead that is too high would expire keys early.
pub(super) fn elect(mut votes: Vec<i64>) -> u64 {
    votes.sort_unstable();
    let median = votes.get(votes.len().saturating_sub(1) / 2);
    median.map_or(0, |ms| (*ms).max(0).unsigned_abs())
}
