//! A member's part in the [lease](super::tenure): it grants the heartbeats of only one node at a time.

use serde::{Deserialize, Serialize};

use super::Primaries;
use super::tenure::LEASE_MS;
use crate::cluster::placement::RingEpoch;

/// How long a member grants nothing to other nodes. The excess over the lease allows for clocks that drift.
pub(super) const GRANT_MS: u64 = LEASE_MS + 500;

/// Asks a member for a grant. The reply says whether the member gave it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    /// Orders the heartbeat among the sender's candidacies.
    pub(super) sequence: u64,
    /// The epoch of the members whose grants the sender counts.
    placed: Option<RingEpoch>,
    /// Whether the sender holds the lease already.
    pub(super) is_renewal: bool,
    /// The sender's steady time.
    #[serde(skip)]
    pub(super) sent_ms: u64,
    /// The time that the sender's stamps cannot pass under this heartbeat.
    stamps_end_ms: u64,
}

/// The latest grant of this node.
#[derive(Debug)]
pub(super) struct Grant {
    holder: Option<u64>,
    sequence: u64,
    until_ms: u64,
    stamps_end_ms: Option<u64>,
    /// The `stamps_end_ms` of a holder that has lost the grant without releasing it.
    deposed_stamps_end_ms: Option<u64>,
}

impl Grant {
    /// An earlier incarnation may have given a grant just before this one started.
    pub(super) fn new(started_ms: u64) -> Self {
        let until_ms = started_ms + GRANT_MS;
        Self { holder: None, sequence: 0, until_ms, stamps_end_ms: None, deposed_stamps_end_ms: None }
    }

    /// Ends the grant of an incarnation that holds no slots, unless it has sent a later heartbeat.
    pub(super) fn handle_release(&mut self, from: u64, sequence: u64) {
        if self.holder == Some(from) && sequence >= self.sequence {
            self.until_ms = 0;
            self.stamps_end_ms = None;
        }
    }
}

impl Primaries {
    /// Returns a heartbeat if this node wants a lease. `wall_ms` is the time by which it mints stamps.
    pub(crate) fn poll_heartbeat(&mut self, wall_ms: u64) -> Option<Heartbeat> {
        if !self.needs_majority || self.first.is_empty() && !self.tenure.has_lease() {
            return None;
        }
        self.sequence += 1;
        let heartbeat = Heartbeat {
            sequence: self.sequence,
            placed: self.voters.placed,
            is_renewal: self.tenure.has_lease(),
            sent_ms: self.now_ms,
            stamps_end_ms: wall_ms + LEASE_MS,
        };
        if self.handle_heartbeat(self.incarnation, &heartbeat) {
            self.handle_grant(self.incarnation, &heartbeat);
        }
        Some(heartbeat)
    }

    /// Returns whether this node grants an incarnation's heartbeat.
    pub(crate) fn handle_heartbeat(&mut self, from: u64, heartbeat: &Heartbeat) -> bool {
        let sender = self.members.values().find(|member| member.connection.0 == from);
        let has_released = sender
            .and_then(|member| member.candidacy.as_ref())
            .is_some_and(|theirs| theirs.sequence > heartbeat.sequence && theirs.holds.is_empty());
        // A grant of an earlier incarnation does not matter if no other node can hold the lease.
        let is_free = self.grant.holder.is_none()
            && (heartbeat.is_renewal || self.voters.members == [self.incarnation]);
        let is_holder = self.grant.holder == Some(from);
        // A node whose grants arrive too late for a lease would keep them from its successor.
        let first = self.first_candidate(0).and_then(|first| self.members.get(first));
        let is_replaced = !heartbeat.is_renewal
            && self.is_late(from)
            && first.is_none_or(|first| first.connection.0 != from);
        let grant = &mut self.grant;
        let is_taken = !is_holder && !is_free && self.now_ms < grant.until_ms;
        if is_taken || is_replaced || has_released || heartbeat.placed < self.voters.placed {
            return false;
        }
        if !is_holder {
            grant.deposed_stamps_end_ms = grant.stamps_end_ms.take();
            grant.sequence = 0;
        }
        grant.holder = Some(from);
        grant.until_ms = self.now_ms + GRANT_MS;
        grant.sequence = grant.sequence.max(heartbeat.sequence);
        grant.stamps_end_ms = grant.stamps_end_ms.max(Some(heartbeat.stamps_end_ms));
        true
    }

    /// Records that an incarnation has granted a heartbeat of this node.
    pub(crate) fn handle_grant(&mut self, from: u64, heartbeat: &Heartbeat) {
        self.tenure.handle_grant(from, heartbeat, &self.voters, self.now_ms);
    }

    /// Returns, once, a time that this node's clock must pass, so that the successor's writes win against those of a
    /// deposed primary whose clock is ahead.
    pub(crate) fn poll_deposed_stamps_end_ms(&mut self) -> Option<u64> {
        self.grant.deposed_stamps_end_ms.take()
    }
}

#[cfg(test)]
mod tests {
    use super::super::tenure::Tenure;
    use super::*;
    use crate::cluster::configuration::Voters;
    use crate::replica::clock::SteadyTime;

    fn at(now_ms: u64) -> SteadyTime {
        SteadyTime { now_ms, ..SteadyTime::default() }
    }

    /// Lets `from` grant a heartbeat at the time when it was sent, which is also its sequence number.
    fn grant(tenure: &mut Tenure, voters: &Voters, from: u64, sent_ms: u64) -> Option<u64> {
        let heartbeat =
            Heartbeat { sequence: sent_ms, placed: None, is_renewal: false, sent_ms, stamps_end_ms: 0 };
        tenure.handle_grant(from, &heartbeat, voters, sent_ms);
        tenure.lease_end_ms()
    }

    #[test]
    fn lease_runs_from_the_latest_heartbeat_that_a_majority_has_granted() {
        let (mut tenure, voters) =
            (Tenure::default(), Voters { members: vec![1, 2, 3], ..Voters::default() });
        let ends =
            [(1, 100), (9, 150), (2, 200), (3, 300)].map(|(from, at)| grant(&mut tenure, &voters, from, at));
        assert_eq!(ends, [None, None, Some(100 + LEASE_MS), Some(200 + LEASE_MS)]);
        let (mandate, end_ms) = (tenure.mandate(), 200 + LEASE_MS);
        assert_eq!([end_ms - 1, end_ms].map(|now_ms| tenure.honours(mandate, at(now_ms))), [true, false]);
        assert_eq!(
            [end_ms - 1, end_ms, end_ms].map(|now_ms| tenure.detect_expiry(now_ms)),
            [false, true, false]
        );
        assert!(tenure.mandate() != mandate && !tenure.has_lease());
        assert_eq!([1, 2].map(|from| grant(&mut tenure, &voters, from, end_ms)), [Some(end_ms); 2]);
    }

    #[test]
    fn release_voids_earlier_grants_and_the_replies_to_unreplicated_writes() {
        for is_replicated in [false, true] {
            let (mut tenure, voters) = (Tenure::default(), Voters { members: vec![1], ..Voters::default() });
            grant(&mut tenure, &voters, 1, 100);
            let mandate = tenure.mandate();
            tenure.release(200, is_replicated);
            assert_eq!(tenure.honours(mandate, at(200)), is_replicated);
            assert_eq!([200, 201].map(|at| grant(&mut tenure, &voters, 1, at)), [None, Some(201 + LEASE_MS)]);
        }
    }

    #[test]
    fn first_lease_of_a_configuration_needs_the_former_members_while_their_lease_may_last() {
        let placed = Some(RingEpoch::FIRST);
        let voters = Voters { placed, members: vec![1], former: vec![2], ..Voters::default() };
        for (waited_ms, has_former, expected) in
            [(GRANT_MS - 1, false, false), (1, true, true), (GRANT_MS, false, true)]
        {
            let (mut tenure, now_ms) = (Tenure::default(), 100 + waited_ms);
            [100, now_ms].into_iter().for_each(|at| tenure.handle_voters(&voters, at));
            if has_former {
                grant(&mut tenure, &voters, 2, now_ms);
            }
            assert_eq!(grant(&mut tenure, &voters, 1, now_ms).is_some(), expected, "after {waited_ms} ms");
        }
    }

    #[test]
    fn pause_ends_a_mandate_before_it_is_detected() {
        let mut tenure = Tenure::default();
        assert!(!tenure.handle_time(at(100)));
        let mandate = tenure.mandate();
        let resumed = SteadyTime { now_ms: 2_100, resumed_ms: 2_100, pause_ms: 2_000 };
        assert_eq!([at(2_099), resumed].map(|time| tenure.honours(mandate, time)), [true, false]);
        assert!(tenure.handle_time(resumed) && !tenure.honours(mandate, resumed));
        assert_eq!(tenure.interruptions(), 1);
    }
}
