//! Fencing. A coordinator completes quorum operations only while a majority of the members has recently confirmed its configuration.
//!
//! A member grants the lease only until it accepts a successor of that configuration. Any lease whose holder
//! is unaware of a suspension therefore started before the suspension was agreed, and expires long before a
//! loss is accepted.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ClusterConfig;
use crate::cluster::placement::{Lineage, RingEpoch, Share};

/// The lease duration. It is counted from the request, on a clock that also runs while the machine is
/// suspended.
const LEASE_MS: u64 = 60_000;
const RENEWAL_MS: u64 = 15_000;
const RETRY_MS: u64 = 1_000;

/// A request for a member to confirm that this is still its latest configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseRequest {
    lineage: Lineage,
    epoch: RingEpoch,
}

#[derive(Debug, Default)]
pub(super) struct Lease {
    until_ms: u64,
    /// For the latest configuration: when each member was last asked, and when the request that it granted was sent.
    asked_ms: BTreeMap<u64, u64>,
    granted_ms: BTreeMap<u64, u64>,
}

impl Lease {
    /// Clears the grants for a new configuration. The lease stays valid, but only the new members can renew
    /// it.
    pub(super) fn forget_grants(&mut self) {
        *self = Self { until_ms: self.until_ms, ..Self::default() };
    }
}

impl ClusterConfig {
    /// Returns how long this node waits for unreachable members before it goes on without their data.
    pub(crate) fn accept_loss_after(&self) -> Option<std::time::Duration> {
        self.settings.accept_loss_after
    }

    /// Whether this node may complete quorum operations.
    pub(crate) fn has_lease(&self, steady_ms: u64) -> bool {
        steady_ms < self.lease.until_ms || self.never_accepts_loss() || self.grants_needed() == 0
    }

    /// The members to ask for a renewal now.
    pub(crate) fn lease_requests(&mut self, steady_ms: u64) -> Vec<(u64, LeaseRequest)> {
        let is_due = self.lease.until_ms <= steady_ms + (LEASE_MS - RENEWAL_MS);
        let (Some(request), Some(known)) = (self.lease_request(), self.acceptor.agreed()) else {
            return Vec::new();
        };
        if !is_due || self.never_accepts_loss() {
            return Vec::new();
        }
        let is_older = |times: &BTreeMap<u64, u64>, member, age_ms| {
            times.get(&member).is_none_or(|at| at + age_ms <= steady_ms)
        };
        let mut members = self.present();
        members.retain(|member| {
            *member != self.me.incarnation
                && known.names(*member)
                && is_older(&self.lease.asked_ms, *member, RETRY_MS)
                && is_older(&self.lease.granted_ms, *member, RENEWAL_MS)
        });
        self.lease.asked_ms.extend(members.iter().map(|member| (*member, steady_ms)));
        members.into_iter().map(|member| (member, request)).collect()
    }

    /// Returns whether the lease has expired, and too many members are down to renew it.
    pub(super) fn has_lost_lease(&self, steady_ms: u64) -> bool {
        let may_grant =
            |member: &&Share| member.incarnation != self.me.incarnation && !self.is_known_down(member);
        !self.has_lease(steady_ms) && self.members().iter().filter(may_grant).count() < self.grants_needed()
    }

    /// Answers a request for a lease.
    pub(crate) fn grants_lease(&self, request: LeaseRequest) -> bool {
        // An amendment of the lock group's record keeps the epoch, and suspends no slot.
        let is_current = self.undecided().is_none_or(|next| next.epoch() == request.epoch);
        self.lease_request() == Some(request) && self.is_member() && is_current
    }

    /// Records a member's grant of a request sent at `asked_ms`. Returns whether the lease was extended.
    pub(crate) fn lease_granted(&mut self, member: u64, request: LeaseRequest, asked_ms: u64) -> bool {
        if self.lease_request() != Some(request) {
            return false;
        }
        let granted_ms = self.lease.granted_ms.entry(member).or_default();
        *granted_ms = asked_ms.max(*granted_ms);
        let mut times = Vec::from_iter(self.lease.granted_ms.values().copied());
        times.sort_unstable();
        let oldest_needed = times.iter().rev().nth(self.grants_needed().saturating_sub(1));
        let until_ms = oldest_needed.map_or(0, |at| at + LEASE_MS).max(self.lease.until_ms);
        std::mem::replace(&mut self.lease.until_ms, until_ms) < until_ms
    }

    /// Returns whether the cluster never accepts a loss, so that no lease is needed. Amendments use only the
    /// members' settings, so a newcomer's own setting is not enough.
    fn never_accepts_loss(&self) -> bool {
        self.settings.accept_loss_after.is_none()
            && self.members().iter().any(|member| self.announced.get(&member.incarnation) == Some(&None))
    }

    /// Returns the number of grants from other members needed for a majority.
    fn grants_needed(&self) -> usize {
        let majority = self.configuration().map_or(0, |known| known.members().len()) / 2 + 1;
        majority - usize::from(self.lease_request().is_some_and(|request| self.grants_lease(request)))
    }

    fn lease_request(&self) -> Option<LeaseRequest> {
        self.configuration().map(|known| LeaseRequest { lineage: known.lineage(), epoch: known.epoch() })
    }
}
