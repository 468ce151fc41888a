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
            (self.until_ms, self.stamps_end_ms) = (0, None);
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
            .is_some_and(|theirs| theirs.sequence > heartbeat.sequence && theirs.holds().is_empty());
        // A grant of an earlier incarnation does not matter if no other node can hold the lease.
        let is_free = self.grant.holder.is_none()
            && (heartbeat.is_renewal || self.voters.members == [self.incarnation]);
        let (is_holder, grant) = (self.grant.holder == Some(from), &mut self.grant);
        let is_taken = !is_holder && !is_free && self.now_ms < grant.until_ms;
        if is_taken || has_released || heartbeat.placed < self.voters.placed {
            return false;
        }
        if !is_holder {
            (grant.deposed_stamps_end_ms, grant.sequence) = (grant.stamps_end_ms.take(), 0);
        }
        (grant.holder, grant.until_ms) = (Some(from), self.now_ms + GRANT_MS);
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
