//! Decides whether a primary may still trust its role: it has not been paused, and its lease has not expired.
//!
//! With `--partition majority`, a primary holds a lease that a majority has [granted](super::grants). A successor
//! obtains its own lease first, and then copies the data of a majority. It therefore has every write that a majority
//! acknowledged during the previous lease.

use std::collections::BTreeMap;

use super::grants::{GRANT_MS, Heartbeat};
use crate::cluster::configuration::Voters;
use crate::cluster::placement::RingEpoch;
use crate::replica::clock::SteadyTime;

/// How long a primary executes commands after it has sent a heartbeat that a majority grants.
pub(super) const LEASE_MS: u64 = 2_000;

/// Identifies the period in which a command was executed. The reply may be sent only within the same period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mandate(u64);

/// All times are steady times, which also advance while the machine is suspended.
#[derive(Debug, Default)]
pub(crate) struct Tenure {
    /// The end of the latest pause that was handled.
    resumed_ms: Option<u64>,
    interruptions: u64,
    /// The end of the lease. An expired lease stays until it is released, and cannot be renewed.
    lease_end_ms: Option<u64>,
    has_expired: bool,
    /// For each incarnation, when this node sent the latest heartbeat that it granted.
    granted_ms: BTreeMap<u64, u64>,
    /// The sequence number at the latest release. The members have taken back their grants of earlier heartbeats.
    released: u64,
    placed: Option<RingEpoch>,
    /// Until when a lease from the previous configuration may last, so that a new one needs its majority too.
    former_lease_end_ms: u64,
}

impl Tenure {
    /// Returns whether the clock reports a new pause.
    pub(super) fn handle_time(&mut self, time: SteadyTime) -> bool {
        let was_paused = self.is_paused(time);
        self.resumed_ms = self.resumed_ms.max(Some(time.resumed_ms));
        self.interruptions += u64::from(was_paused);
        was_paused
    }

    /// Returns whether the lease has just expired.
    pub(super) fn detect_expiry(&mut self, now_ms: u64) -> bool {
        let expires = self.has_lease() && self.lease_end_ms <= Some(now_ms);
        self.has_expired |= expires;
        self.interruptions += u64::from(expires);
        expires
    }

    pub(super) fn handle_voters(&mut self, voters: &Voters, now_ms: u64) {
        if std::mem::replace(&mut self.placed, voters.placed) != voters.placed || voters.needs_former {
            self.former_lease_end_ms = now_ms + GRANT_MS;
        }
    }

    /// Records that an incarnation has granted a heartbeat.
    pub(super) fn handle_grant(&mut self, from: u64, heartbeat: &Heartbeat, voters: &Voters, now_ms: u64) {
        if self.has_expired || heartbeat.sequence <= self.released {
            return;
        }
        self.granted_ms.retain(|_, sent_ms| now_ms < *sent_ms + LEASE_MS);
        let sent_ms = self.granted_ms.entry(from).or_default();
        *sent_ms = heartbeat.sent_ms.max(*sent_ms);
        let needs_former = voters.needs_former
            || !self.has_lease() && !voters.former.is_empty() && now_ms < self.former_lease_end_ms;
        let mut start_ms = self.granted_by_majority_ms(&voters.members);
        if needs_former {
            start_ms = start_ms.min(self.granted_by_majority_ms(&voters.former));
        }
        let end_ms = start_ms.map(|start_ms| start_ms + LEASE_MS).filter(|end_ms| now_ms < *end_ms);
        self.lease_end_ms = self.lease_end_ms.max(end_ms);
    }

    /// Gives up the lease, after its commands have ended. Unless a majority has their writes, they get no reply.
    pub(super) fn release(&mut self, sequence: u64, is_replicated: bool) {
        self.interruptions += u64::from(self.has_lease() && !is_replicated);
        self.lease_end_ms = None;
        self.has_expired = false;
        self.released = sequence;
        self.granted_ms.clear();
    }

    pub(crate) fn has_lease(&self) -> bool {
        self.lease_end_ms.is_some() && !self.has_expired
    }

    pub(crate) fn lease_end_ms(&self) -> Option<u64> {
        self.lease_end_ms
    }

    /// Returns how often this node was paused or lost its lease.
    pub(crate) fn interruptions(&self) -> u64 {
        self.interruptions
    }

    pub(crate) fn mandate(&self) -> Mandate {
        Mandate(self.interruptions)
    }

    /// Returns whether nothing has interrupted this node since it issued `mandate`, even if no timer has fired yet.
    pub(crate) fn honours(&self, mandate: Mandate, time: SteadyTime) -> bool {
        mandate == self.mandate()
            && !self.is_paused(time)
            && self.lease_end_ms.is_none_or(|end_ms| time.now_ms < end_ms)
    }

    fn is_paused(&self, time: SteadyTime) -> bool {
        self.resumed_ms.is_some_and(|handled_ms| time.resumed_ms > handled_ms)
    }

    /// Returns the latest time from which more than half of `voters` have granted a heartbeat.
    fn granted_by_majority_ms(&self, voters: &[u64]) -> Option<u64> {
        let mut times = Vec::from_iter(voters.iter().filter_map(|voter| self.granted_ms.get(voter).copied()));
        times.sort_unstable();
        times.into_iter().rev().nth(voters.len() / 2)
    }
}
