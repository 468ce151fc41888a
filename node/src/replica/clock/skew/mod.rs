//! Compares this node's wall clock with its peers' clocks and decides whether it can be trusted.
//!
//! Every clock is stored as an *offset* from this node's steady time. A reading of a peer's clock therefore
//! stays valid when the local wall clock is adjusted, and the adjustment is detected without contacting any
//! peer. This module does no I/O: steady time and readings are passed in.

mod lead;

use std::collections::{BTreeMap, VecDeque};

use rumour_transport::NodeId;

use lead::Lead;

/// The maximum number of readings kept per peer.
const SAMPLES_LIMIT: usize = 8;
/// The maximum number of peers whose clocks are tracked. The median of this many is accurate enough.
const PEERS_LIMIT: usize = 1024;
/// How long a reading stays valid.
const SAMPLE_TTL_MS: u64 = 300_000;
/// The number of consecutive judgements needed to mark a clock as faulty or recovered.
const JUDGEMENTS_NEEDED: u8 = 2;
/// The assumed bound on clock drift: a reading's error grows by 1 ms per this many milliseconds.
const DRIFT_MS_PER_MS: u64 = 2_000;
/// The latest time that a stamp can hold. Readings beyond it are invalid.
const WALL_MS_MAX: u64 = (1 << 48) - 1;

/// The clocks of this node and its peers.
pub(crate) struct Skew {
    limit_ms: u64,
    own: Trust,
    peers: BTreeMap<NodeId, PeerClock>,
    /// The offset from steady time to the wall clock in use.
    offset_ms: i64,
    /// The [lead] over that clock. `None` until the first judgement.
    lead: Option<Lead>,
    /// Whether a peer has taken part in electing that lead, or stamps depend on it.
    pub(super) is_established: bool,
    /// The time of the snapshot that the node has loaded. It votes for a lead that reaches this time.
    pub(super) snapshot_ms: u64,
    /// Whether the peers' clocks have been read, so that judging can start.
    settled: bool,
    /// Whether `offset_ms` has ever agreed with the peers, or was set while there were no peers.
    anchored: bool,
}

/// One reading of a peer's clock. The send and receive times are in this node's steady milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SkewSample {
    /// When the request was sent.
    pub(crate) sent_ms: u64,
    /// When the response was received.
    pub(crate) received_ms: u64,
    /// The peer's wall clock time in the response.
    pub(crate) wall_ms: u64,
    /// The peer's [vote](Skew::vote) for the lead over that time.
    pub(crate) lead_ms: Option<i64>,
}

/// The result of comparing all clocks.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Judgement {
    /// The offset of the wall clock to use.
    pub(crate) offset_ms: i64,
    /// The [lead] of the current time over that clock.
    pub(crate) lead_ms: u64,
    /// The offset of the peers' median, if a peer's clock is known.
    pub(crate) median_ms: Option<i64>,
    /// This node's clock error, if the clock is faulty.
    pub(crate) fault: Option<Off>,
    /// The nodes (`None` is this node) whose clocks became faulty, with their error, or recovered, with
    /// `None`.
    pub(crate) changes: Vec<(Option<NodeId>, Option<i64>)>,
}

/// A clock's offset from its peers' median.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Off {
    /// The offset, positive if the clock is ahead and negative if it is behind.
    pub(crate) off_ms: i64,
    /// The number of peers in the median.
    pub(crate) peers: usize,
}

struct PeerClock {
    incarnation: u64,
    samples: VecDeque<Sample>,
    vote: Option<Lead>,
    trust: Trust,
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    taken_ms: u64,
    offset_ms: i64,
    error_ms: u64,
}

/// Whether a clock is considered faulty. This changes only when several consecutive judgements agree.
#[derive(Default)]
struct Trust {
    faulty: bool,
    against: u8,
}

/// A clock's offset with its error bound.
#[derive(Debug, Clone, Copy)]
struct Estimate {
    offset_ms: i64,
    error_ms: i64,
}

/// The lower bounds, midpoints and upper bounds of all clock estimates, each sorted for taking medians.
struct Sorted {
    low: Vec<i64>,
    middle: Vec<i64>,
    high: Vec<i64>,
}

/// A clock's estimated deviation from the median, and the lower bound of that deviation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Deviation {
    seeming_ms: i64,
    certain_ms: u64,
}

impl Skew {
    /// Creates the state. `wall_offset_ms` is the local wall clock minus the monotonic clock. A clock more
    /// than `limit_ms` from its peers' median is faulty.
    pub(crate) fn new(limit_ms: u64, wall_offset_ms: i64) -> Self {
        Self {
            limit_ms,
            own: Trust::default(),
            peers: BTreeMap::new(),
            offset_ms: wall_offset_ms,
            lead: None,
            is_established: false,
            snapshot_ms: 0,
            settled: false,
            anchored: false,
        }
    }

    /// Records a reading of a peer's clock. Returns `false` if it is unusable, for example because the round
    /// trip took too long.
    pub(crate) fn read(&mut self, peer: &NodeId, incarnation: u64, reading: SkewSample) -> bool {
        let round_trip_ms = reading.received_ms.saturating_sub(reading.sent_ms);
        let is_valid = reading.wall_ms.max(reading.lead_ms.map_or(0, i64::unsigned_abs)) <= WALL_MS_MAX;
        if round_trip_ms > self.limit_ms.saturating_mul(2) || !is_valid {
            return false;
        }
        if !self.peers.contains_key(peer) && self.peers.len() >= PEERS_LIMIT {
            return false;
        }
        let sample = Sample {
            taken_ms: reading.received_ms,
            offset_ms: signed(reading.wall_ms) - signed(reading.sent_ms + round_trip_ms / 2),
            // Clocks are read in whole milliseconds.
            error_ms: round_trip_ms / 2 + 1,
        };
        let fresh =
            || PeerClock { incarnation, samples: VecDeque::new(), vote: None, trust: Trust::default() };
        let clock = self.peers.entry(peer.clone()).or_insert_with(fresh);
        if clock.incarnation != incarnation {
            *clock = fresh();
        }
        // Drop older readings that contradict the new one, because the clock must have been adjusted in
        // between.
        clock.samples.retain(|old| !old.contradicts(&sample));
        clock.samples.push_back(sample);
        clock.vote = reading.lead_ms.map(|ms| Lead {
            ms,
            wall_offset_ms: sample.offset_ms,
            taken_ms: sample.taken_ms,
        });
        if clock.samples.len() > SAMPLES_LIMIT {
            clock.samples.pop_front();
        }
        true
    }

    /// Forgets a peer that has left.
    pub(crate) fn forget(&mut self, peer: &NodeId) {
        self.peers.remove(peer);
    }

    /// Forgets the peers that are not current, because their old readings could outvote the others. They are kept
    /// while fewer than two others remain, since two clocks cannot tell which of them is wrong.
    pub(crate) fn forget_former(&mut self, is_current: impl Fn(&NodeId) -> bool) {
        if self.peers.keys().filter(|peer| is_current(peer)).count() >= 2 {
            self.peers.retain(|peer, _| is_current(peer));
        }
    }

    /// Returns whether there is a reading of this incarnation's clock.
    pub(crate) fn knows(&self, peer: &NodeId, incarnation: u64) -> bool {
        self.peers
            .get(peer)
            .is_some_and(|clock| clock.incarnation == incarnation && !clock.samples.is_empty())
    }

    /// Starts judging, once the clocks of all reachable peers have been read. The next judgement of the local
    /// clock takes effect immediately.
    pub(crate) fn settle(&mut self) {
        if !self.settled {
            self.settled = true;
            self.own.against = JUDGEMENTS_NEEDED;
        }
    }

    /// Judges all clocks, given the local clock's `wall_offset_ms`. Call it several times a second.
    pub(crate) fn judge(&mut self, wall_offset_ms: i64, now_ms: u64) -> Judgement {
        let judgement = self.judge_wall_clocks(wall_offset_ms, now_ms);
        if !self.settled {
            return judgement;
        }
        let votes = self.peers.values().filter_map(|clock| clock.vote);
        let votes = votes.map(|vote| vote.over(self.offset_ms, self.limit_ms, now_ms));
        let lead_ms = lead::elect(votes.chain(self.vote(self.offset_ms, now_ms)).collect());
        self.lead = Some(Lead { ms: signed(lead_ms), wall_offset_ms: self.offset_ms, taken_ms: now_ms });
        self.is_established |= !self.peers.is_empty();
        Judgement { lead_ms, ..judgement }
    }

    /// Returns the lead over a wall clock that keeps this node's time steady, and not before its snapshot. A node that
    /// has neither met a peer nor written does not vote against their lead.
    pub(crate) fn vote(&self, wall_offset_ms: i64, now_ms: u64) -> Option<i64> {
        let steady = self.lead.map(|lead| lead.over(wall_offset_ms, self.limit_ms, now_ms));
        let steady = steady.filter(|ms| self.is_established || *ms > 0);
        let behind_ms = self.snapshot_ms.saturating_sub(now_ms.saturating_add_signed(wall_offset_ms));
        steady.max((behind_ms > self.limit_ms).then_some(signed(behind_ms)))
    }

    fn judge_wall_clocks(&mut self, wall_offset_ms: i64, now_ms: u64) -> Judgement {
        for clock in self.peers.values_mut() {
            clock.samples.retain(|sample| now_ms.saturating_sub(sample.taken_ms) <= SAMPLE_TTL_MS);
        }
        self.peers.retain(|_, clock| !clock.samples.is_empty());
        if !self.settled {
            self.offset_ms = wall_offset_ms;
            return Judgement { offset_ms: wall_offset_ms, ..Judgement::default() };
        }
        let own = Estimate { offset_ms: wall_offset_ms, error_ms: 0 };
        let sorted = self.sorted(own, now_ms);
        let mut changes = Vec::new();
        for (node, clock) in &mut self.peers {
            let Some(estimate) = clock.estimate(now_ms) else { continue };
            let deviation = sorted.deviation(estimate);
            if clock.trust.weigh(deviation, self.limit_ms) {
                changes.push((Some(node.clone()), clock.trust.faulty.then_some(deviation.seeming_ms)));
            }
        }
        if self.peers.is_empty() {
            self.anchored = true;
            if std::mem::take(&mut self.own).faulty {
                changes.push((None, None));
            }
            self.offset_ms = wall_offset_ms;
            return Judgement { offset_ms: wall_offset_ms, changes, ..Judgement::default() };
        }
        let deviation = sorted.deviation(own);
        let median_ms = wall_offset_ms - deviation.seeming_ms;
        if self.own.weigh(deviation, self.limit_ms) {
            changes.push((None, self.own.faulty.then_some(deviation.seeming_ms)));
        }
        if self.own.faulty {
            // With only two clocks, either may be the wrong one, so keep an offset that was correct until
            // now.
            if self.peers.len() > 1 || !self.anchored {
                self.offset_ms = median_ms;
            }
        } else if deviation.certain_ms <= self.limit_ms {
            self.offset_ms = wall_offset_ms;
            self.anchored = true;
        }
        let fault = self.own.faulty.then_some(Off { off_ms: deviation.seeming_ms, peers: self.peers.len() });
        Judgement { offset_ms: self.offset_ms, lead_ms: 0, median_ms: Some(median_ms), fault, changes }
    }

    /// Returns how far the slowest trusted peer clock may be behind this node's current time.
    pub(crate) fn behind_ms(&self, now_ms: u64) -> u64 {
        let trusted = self.peers.values().filter(|clock| !clock.trust.faulty);
        let lowest = trusted.filter_map(|clock| clock.estimate(now_ms)).map(|clock| clock.low()).min();
        lowest.map_or(0, |lowest| self.offset_ms.saturating_sub(lowest).max(0).unsigned_abs())
    }

    /// Returns whether the next judgement may change a clock's state. The readings may just be stale: if
    /// nodes share a wall clock that was adjusted, or a machine that was suspended, the clocks agree again
    /// once enough of them are re-read.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.settled && (self.own.against > 0 || self.peers.values().any(|clock| clock.trust.against > 0))
    }

    /// Returns each known clock's offset from the median of the others, and whether it is faulty. `None` is
    /// this node.
    pub(crate) fn offs(&self, wall_offset_ms: i64, now_ms: u64) -> Vec<(Option<NodeId>, i64, bool)> {
        if self.peers.is_empty() {
            return Vec::new();
        }
        let own = Estimate { offset_ms: wall_offset_ms, error_ms: 0 };
        let sorted = self.sorted(own, now_ms);
        let peers = self.peers.iter().filter_map(|(node, clock)| {
            let deviation = sorted.deviation(clock.estimate(now_ms)?);
            Some((Some(node.clone()), deviation.seeming_ms, clock.trust.faulty))
        });
        std::iter::once((None, sorted.deviation(own).seeming_ms, self.own.faulty)).chain(peers).collect()
    }

    fn sorted(&self, own: Estimate, now_ms: u64) -> Sorted {
        let peers = self.peers.values().filter_map(|clock| clock.estimate(now_ms));
        let clocks: Vec<Estimate> = std::iter::once(own).chain(peers).collect();
        let sort = |edge: fn(&Estimate) -> i64| {
            let mut edges: Vec<i64> = clocks.iter().map(edge).collect();
            edges.sort_unstable();
            edges
        };
        Sorted { low: sort(Estimate::low), middle: sort(|clock| clock.offset_ms), high: sort(Estimate::high) }
    }
}

impl PeerClock {
    /// Returns the reading with the smallest error.
    fn estimate(&self, now_ms: u64) -> Option<Estimate> {
        let best = self.samples.iter().min_by_key(|sample| sample.error_at(now_ms))?;
        Some(Estimate { offset_ms: best.offset_ms, error_ms: signed(best.error_at(now_ms)) })
    }
}

impl Sample {
    fn error_at(&self, now_ms: u64) -> u64 {
        self.error_ms + now_ms.saturating_sub(self.taken_ms) / DRIFT_MS_PER_MS
    }

    fn contradicts(&self, later: &Self) -> bool {
        self.offset_ms.abs_diff(later.offset_ms) > self.error_at(later.taken_ms) + later.error_ms
    }
}

impl Trust {
    /// Records one judgement. Returns whether the clock's state changed.
    fn weigh(&mut self, deviation: Deviation, limit_ms: u64) -> bool {
        let disagrees = if self.faulty {
            // Recovery needs a smaller deviation than the fault limit, so that a clock near the limit does
            // not flap.
            deviation.seeming_ms.unsigned_abs() <= limit_ms - limit_ms / 5
        } else {
            deviation.certain_ms > limit_ms
        };
        self.against = if disagrees { self.against.saturating_add(1) } else { 0 };
        let changes = self.against >= JUDGEMENTS_NEEDED;
        if changes {
            *self = Self { faulty: !self.faulty, against: 0 };
        }
        changes
    }
}

impl Estimate {
    fn low(&self) -> i64 {
        self.offset_ms - self.error_ms
    }

    fn high(&self) -> i64 {
        self.offset_ms + self.error_ms
    }
}

impl Sorted {
    /// Returns how far one clock deviates from the median of the others. With an even number of others, any
    /// time between the two middle ones counts as the median.
    fn deviation(&self, clock: Estimate) -> Deviation {
        let (lower, upper) = middle_without(&self.middle, clock.offset_ms);
        let seeming_ms = clock.offset_ms - clock.offset_ms.clamp(lower, upper);
        let (lowest, _) = middle_without(&self.low, clock.low());
        let (_, highest) = middle_without(&self.high, clock.high());
        let ahead_ms = clock.low().saturating_sub(highest).max(0);
        let behind_ms = lowest.saturating_sub(clock.high()).max(0);
        Deviation { seeming_ms, certain_ms: ahead_ms.max(behind_ms).unsigned_abs() }
    }
}

/// Returns the two middle values of `sorted` without one occurrence of `value`. They are equal if an odd
/// number remains. At least one value must remain.
fn middle_without(sorted: &[i64], value: i64) -> (i64, i64) {
    let at = sorted.partition_point(|other| *other < value);
    let count = sorted.len() - 1;
    let nth = |index: usize| sorted[if index < at { index } else { index + 1 }];
    (nth((count - 1) / 2), nth(count / 2))
}

fn signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests;
