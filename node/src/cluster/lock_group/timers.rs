//! One voter's timers for the leases in the replicated state. They differ between voters, so they decide only
//! what a leader proposes, and never the result of an entry.

use std::collections::{BTreeMap, BTreeSet};

use super::command::Leased;

/// The allowance for clocks that count whole milliseconds.
const ROUNDING_MS: u64 = 2;

/// Returns how long a voter waits for a lease to end. The margin covers a holder's clock that is 1 % slow and
/// a voter's clock that is 1 % fast.
pub(crate) fn with_margin(lease_ms: u64) -> u64 {
    if lease_ms == 0 {
        0
    } else {
        lease_ms.saturating_add(lease_ms / 100 * 3 + lease_ms % 100 * 3 / 100 + ROUNDING_MS)
    }
}

/// Returns the lease that is certainly left if a voter waits `remaining_ms` more.
pub(super) fn without_margin(remaining_ms: u64) -> u64 {
    (u128::from(remaining_ms.saturating_sub(ROUNDING_MS)) * 100 / 103) as u64
}

/// The times at which leases end, in milliseconds on the voter's steady clock.
#[derive(Debug, Clone, Default)]
pub(super) struct Timers {
    /// The time at which the current entry is applied.
    pub(super) now_ms: u64,
    by_lease: BTreeMap<u64, (u64, Leased)>,
    by_time: BTreeSet<(u64, u64)>,
    /// A time since which no unknown lease has been granted, as a duration before a reading of the clock.
    quiet: (u64, u64),
    /// The number of the lease up to which these timers have been compared with those of another voter.
    pub(super) compared: Option<u64>,
}

impl Timers {
    /// Starts the timer of the lease with this number.
    pub(super) fn start(&mut self, lease: u64, leased: Leased, wait_ms: u64) {
        let due_ms = self.now_ms.saturating_add(wait_ms);
        self.by_lease.insert(lease, (due_ms, leased));
        self.by_time.insert((due_ms, lease));
    }

    pub(super) fn cancel(&mut self, lease: u64) {
        if let Some((due_ms, _)) = self.by_lease.remove(&lease) {
            self.by_time.remove(&(due_ms, lease));
        }
    }

    /// Makes a running timer end after `wait_ms`, unless it ends earlier.
    pub(super) fn shorten(&mut self, lease: u64, wait_ms: u64) {
        let earlier_ms = self.now_ms.saturating_add(wait_ms);
        if let Some((due_ms, _)) = self.by_lease.get_mut(&lease).filter(|(due_ms, _)| *due_ms > earlier_ms) {
            self.by_time.remove(&(std::mem::replace(due_ms, earlier_ms), lease));
            self.by_time.insert((earlier_ms, lease));
        }
    }

    /// Returns the running leases with numbers above `lease`, in order.
    pub(super) fn after(&self, lease: u64) -> impl Iterator<Item = (u64, &Leased)> {
        self.by_lease.range(lease.saturating_add(1)..).map(|(lease, (_, leased))| (*lease, leased))
    }

    pub(super) fn remaining_ms(&self, lease: u64, now_ms: u64) -> u64 {
        self.by_lease.get(&lease).map_or(0, |(due_ms, _)| due_ms.saturating_sub(now_ms))
    }

    pub(super) fn next_ms(&self) -> Option<u64> {
        self.by_time.first().map(|(due_ms, _)| *due_ms)
    }

    /// Returns the leases that have ended, the earliest first.
    pub(super) fn due(&self, now_ms: u64) -> impl Iterator<Item = (Leased, u64)> {
        let due = self.by_time.range(..=(now_ms, u64::MAX));
        due.filter_map(|(_, lease)| Some((self.by_lease.get(lease)?.1.clone(), *lease)))
    }

    pub(super) fn set_quiet(&mut self, quiet_ms: u64) {
        self.quiet = (quiet_ms, self.now_ms);
    }

    pub(super) fn quiet_ms(&self, now_ms: u64) -> u64 {
        self.quiet.0.saturating_add(now_ms.saturating_sub(self.quiet.1))
    }
}
