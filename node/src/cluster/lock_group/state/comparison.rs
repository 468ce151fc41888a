//! Compares one voter's timers with those of another.
//!
//! A voter that applies an entry late starts its timer late. No timer ends too early, so the earlier of two is the
//! better one. Lease numbers mean the same on all voters of a generation.

use serde::{Deserialize, Serialize};

use super::State;
use crate::cluster::lock_group::command::Leased;

/// The maximum number of timers in one reply.
const READINGS_LIMIT: usize = 16_384;
/// The allowance for two clocks that count whole milliseconds.
const HANDOVER_MS: u64 = 1;

/// The leases whose numbers are above `after` and at most `through`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseRange {
    after: u64,
    through: u64,
}

/// A voter's timers at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Readings {
    /// The time that counts towards a quarantine.
    quiet_ms: u64,
    /// The number of each lease, and how much longer the voter would have waited for it.
    remaining_ms: Vec<(u64, u64)>,
}

impl Readings {
    /// Returns the part of `range` that did not fit into these readings.
    pub(crate) fn rest_of(&self, range: LeaseRange) -> Option<LeaseRange> {
        let (last, _) = self.remaining_ms.get(READINGS_LIMIT - 1)?;
        Some(LeaseRange { after: *last, ..range }).filter(|rest| rest.after > range.after)
    }
}

impl State {
    pub(crate) fn has_compared_timers(&self) -> bool {
        self.timers.compared.is_some()
    }

    /// Returns the leases whose timers have not been compared yet. The first range may be empty, because the
    /// time of the quarantine must be compared too.
    pub(crate) fn uncompared(&self) -> Option<LeaseRange> {
        let range = LeaseRange { after: self.timers.compared.unwrap_or(0), through: self.head.serial };
        (!self.has_compared_timers() || self.leases_in(range).next().is_some()).then_some(range)
    }

    /// Records a comparison, unless a snapshot has replaced the timers since it began.
    pub(crate) fn mark_compared(&mut self, range: LeaseRange) {
        if self.timers.compared.unwrap_or(0) == range.after {
            self.timers.compared = Some(range.through);
        }
    }

    fn leases_in(&self, range: LeaseRange) -> impl Iterator<Item = (u64, &Leased)> {
        self.timers.after(range.after).take_while(move |(lease, _)| *lease <= range.through)
    }

    pub(crate) fn readings(&self, range: LeaseRange, now_ms: u64) -> Readings {
        let leases = self.leases_in(range).take(READINGS_LIMIT);
        Readings {
            quiet_ms: self.timers.quiet_ms(now_ms),
            remaining_ms: leases.map(|(lease, _)| (lease, self.timers.remaining_ms(lease, now_ms))).collect(),
        }
    }

    /// Keeps the earlier end of each lease, and of the quarantine.
    pub(crate) fn adopt(&mut self, readings: &Readings, now_ms: u64) {
        self.timers.now_ms = now_ms;
        self.timers
            .set_quiet(readings.quiet_ms.saturating_sub(HANDOVER_MS).max(self.timers.quiet_ms(now_ms)));
        for (lease, remaining_ms) in &readings.remaining_ms {
            self.timers.shorten(*lease, remaining_ms.saturating_add(HANDOVER_MS));
        }
    }
}
