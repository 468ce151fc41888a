//! Compares the round trip to each member with that to the nearest majority, if the cluster needs a majority.
//!
//! A member that takes much longer is *late*, and the election does not wait for it. One that stays late is *slow*, and
//! may be [replaced](super::appointment) as the primary.

use std::collections::BTreeMap;

use rumour_transport::NodeId;

use super::Primaries;
use crate::base::lite::is_lite;
use crate::base::timeouts::LAG_LIMIT;
use crate::cluster::configuration::Voters;

/// The quickest reply in this period counts, because a busy machine delays only some of them.
pub(super) const WINDOW_MS: u64 = 2_000;
/// How long a member may take, besides three round trips of the majority.
const MARGIN_MS: u64 = LAG_LIMIT.as_millis() as u64;
/// How long a member is late before it is slow. A change of all links shows in every measurement within this time.
pub(super) const SLOW_AFTER_MS: u64 = 2_000;

/// The measurements by incarnation. Those of a voter outlast its connection, which a slow link breaks repeatedly.
#[derive(Default)]
pub(super) struct RoundTrips(BTreeMap<u64, Measurement>);

struct Measurement {
    replies: Vec<Reply>,
    silent_since_ms: u64,
    late_since_ms: Option<u64>,
}

struct Reply {
    received_ms: u64,
    round_trip_ms: u64,
}

impl Measurement {
    fn new(now_ms: u64) -> Self {
        Self { replies: Vec::new(), silent_since_ms: now_ms, late_since_ms: None }
    }

    fn round_trip_ms(&self, now_ms: u64) -> u64 {
        let quickest_ms = self.replies.iter().map(|reply| reply.round_trip_ms).min();
        quickest_ms.unwrap_or(now_ms - self.silent_since_ms)
    }
}

impl RoundTrips {
    fn update(&mut self, me: u64, connected: &[u64], voters: &Voters, now_ms: u64) {
        self.0.retain(|member, _| connected.contains(member) || voters.members.contains(member));
        for measurement in self.0.values_mut() {
            measurement.replies.retain(|reply| now_ms < reply.received_ms + WINDOW_MS);
        }

        let mut times_ms = BTreeMap::from([(me, 0)]);
        for member in connected {
            let measurement = self.0.entry(*member).or_insert_with(|| Measurement::new(now_ms));
            times_ms.insert(*member, measurement.round_trip_ms(now_ms));
        }
        let reaches_majority = |limit_ms: &u64| {
            voters.is_majority(|voter| times_ms.get(&voter).is_some_and(|ms| ms <= limit_ms))
        };
        let majority_ms = times_ms.values().copied().filter(reaches_majority).min();

        for measurement in self.0.values_mut() {
            let is_late =
                majority_ms.is_some_and(|ms| measurement.round_trip_ms(now_ms) > MARGIN_MS + 3 * ms);
            measurement.late_since_ms = is_late.then_some(measurement.late_since_ms.unwrap_or(now_ms));
        }
    }

    fn late_since_ms(&self, member: u64) -> Option<u64> {
        self.0.get(&member)?.late_since_ms
    }
}

impl Primaries {
    /// Returns whether this node needs regular probes of a peer's round trip.
    pub(crate) fn measures(&self, peer: u64) -> bool {
        self.needs_majority && !is_lite(self.incarnation) && !is_lite(peer)
    }

    /// Records that an incarnation has just answered a probe.
    pub(crate) fn handle_probe_reply(&mut self, from: u64, sent_ms: u64) {
        if let Some(measurement) = self.round_trips.0.get_mut(&from) {
            let round_trip_ms = self.now_ms.saturating_sub(sent_ms);
            measurement.replies.push(Reply { received_ms: self.now_ms, round_trip_ms });
            measurement.silent_since_ms = self.now_ms;
        }
    }

    /// Returns whether the election continues without an incarnation. The other connected members are a majority.
    pub(crate) fn is_late(&self, member: u64) -> bool {
        self.needs_majority && self.round_trips.late_since_ms(member).is_some()
    }

    /// Returns the members that are much slower than a majority, which may include this node.
    pub(crate) fn slow_members(&self) -> Vec<NodeId> {
        let mut slow = self.slow.clone();
        let finds_me_slow = |voter: u64| {
            let member = self.members.values().find(|member| member.connection.0 == voter);
            let theirs = member.and_then(|member| member.candidacy.as_ref());
            theirs.is_some_and(|theirs| theirs.extension.slow.contains(&self.me))
        };
        if self.voters.is_majority(finds_me_slow) {
            slow.insert(self.me.clone());
        }
        Vec::from_iter(slow)
    }

    /// Finds the late and the slow members. Returns whether the slow ones have changed.
    pub(super) fn update_round_trips(&mut self) -> bool {
        if !self.needs_majority {
            self.round_trips.0.clear();
        }
        let connected = self.members.values().map(|member| member.connection.0);
        let measured = Vec::from_iter(connected.filter(|member| self.measures(*member)));
        self.round_trips.update(self.incarnation, &measured, &self.voters, self.now_ms);

        let is_slow = |member: u64| {
            self.round_trips
                .late_since_ms(member)
                .is_some_and(|since_ms| self.now_ms - since_ms >= SLOW_AFTER_MS)
        };
        let slow = self.members.iter().filter(|(_, member)| is_slow(member.connection.0));
        let slow = slow.map(|(node, _)| node.clone()).collect();
        std::mem::replace(&mut self.slow, slow) != self.slow
    }
}
