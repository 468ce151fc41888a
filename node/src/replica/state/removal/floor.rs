//! Decides up to which time dead records may be removed, and without which members.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rumour_crdt::{ActorId, Hlc};
use tokio::time::Instant;

/// How long a message with entries may be in flight before a removal can make its receiver refuse it.
const FLIGHT_TIME: Duration = Duration::from_secs(3);
/// Minimum interval between two floors that wait to ripen.
const RIPEN_STEP: Duration = Duration::from_millis(400);
/// Maximum number of floors that wait for concurrent writes.
const DRAINING_LIMIT: usize = 64;

/// A time before which every awaited member has this node's dead records. It is *ripe* once the copies that those
/// members sent earlier have arrived.
#[derive(Debug, Default)]
pub(super) struct Floor {
    ripe: Reached,
    ripening: VecDeque<(Instant, Reached)>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Reached {
    pub(super) floor: Hlc,
    /// A time by every member's clock at which that member had the records.
    pub(super) known_at: Hlc,
}

impl Floor {
    /// Follows the latest floor, and returns the ripe one. A decrease applies at once. No member has a transfer that
    /// began before `settled`.
    pub(super) fn advance(
        &mut self,
        latest: Reached,
        settled: Hlc,
        now: Instant,
        max_skew: Duration,
    ) -> Reached {
        let all = self.ripening.iter_mut().map(|(_, reached)| reached).chain([&mut self.ripe]);
        all.for_each(|reached| reached.floor = reached.floor.min(latest.floor));
        let is_ripe = |(since, reached): &mut (Instant, Reached)| {
            now.saturating_duration_since(*since) >= FLIGHT_TIME + 2 * max_skew && reached.known_at <= settled
        };
        while let Some((_, reached)) = self.ripening.pop_front_if(is_ripe) {
            self.ripe = reached;
        }
        let is_due = |(since, last): &(Instant, Reached)| {
            last.floor < latest.floor && now.saturating_duration_since(*since) >= RIPEN_STEP
        };
        if self.ripening.back().map_or(self.ripe.floor < latest.floor, is_due) {
            self.ripening.push_back((now, latest));
        }
        self.ripe
    }
}

/// A floor is *drained* once this node has every write that the awaited members made before they had its records.
/// Such a write can change the expiry of a deleted value, and only the tombstone shows that it renews nothing.
#[derive(Debug, Default)]
pub(super) struct DrainedFloor {
    drained: Hlc,
    draining: VecDeque<Reached>,
}

impl DrainedFloor {
    /// Follows the latest floor, and returns the drained one. A decrease applies at once.
    pub(super) fn advance(&mut self, latest: Reached) -> Hlc {
        self.drained = self.drained.min(latest.floor);
        self.draining.retain(|reached| reached.floor <= latest.floor);
        while let Some(reached) = self.draining.pop_front_if(|reached| reached.known_at <= latest.floor) {
            self.drained = reached.floor;
        }
        if self.draining.back().map_or(self.drained, |last| last.floor) < latest.floor {
            self.draining.truncate(DRAINING_LIMIT - 1);
            self.draining.push_back(latest);
        }
        self.drained
    }
}

/// The unreachable members, and those without which records were removed.
#[derive(Debug, Default)]
pub(super) struct Absences {
    /// The local time since which each unreachable member has been absent.
    since: BTreeMap<ActorId, Hlc>,
    /// The members that may hold data whose tombstones are gone here. Once a repair has reached such a member, it
    /// has the time up to which this node's corrections were queued for it.
    left_behind: BTreeMap<ActorId, Option<Hlc>>,
}

impl Absences {
    /// Sets the unreachable members, each with the time of its last report, or zero.
    pub(super) fn track(
        &mut self,
        absent: &[(ActorId, Hlc)],
        is_owner: impl Fn(&ActorId) -> bool,
        clock: Hlc,
    ) {
        self.since.retain(|member, _| absent.iter().any(|(absent, _)| absent == member));
        // The clock of a starting node is zero at first, and such an absence would seem to have lasted for decades.
        self.since.retain(|_, since| since.millis() > 0);
        self.left_behind.retain(|member, _| is_owner(member));
        for (member, reported) in absent {
            // A node that has just started must not begin the wait again.
            self.since.entry(*member).or_insert(if *reported == Hlc::ZERO {
                clock
            } else {
                clock.min(*reported)
            });
        }
    }

    pub(super) fn absent(&self) -> impl Iterator<Item = ActorId> {
        self.since.keys().copied()
    }

    pub(super) fn is_absent(&self, member: ActorId) -> bool {
        self.since.contains_key(&member)
    }

    /// Returns whether some members are absent, and all of them have been for `wait`.
    pub(super) fn have_lasted(&self, wait: Option<Duration>, clock: Hlc) -> bool {
        let latest = self.since.values().max().zip(wait);
        latest.is_some_and(|(since, wait)| {
            u128::from(clock.millis().saturating_sub(since.millis())) >= wait.as_millis()
        })
    }

    /// Stops waiting for the absent members.
    pub(super) fn leave_behind(&mut self) {
        self.left_behind.extend(self.since.keys().map(|member| (*member, None)));
    }

    pub(super) fn left_behind(&self) -> Vec<ActorId> {
        self.left_behind.keys().copied().collect()
    }

    pub(super) fn is_left_behind(&self, member: ActorId) -> bool {
        self.left_behind.contains_key(&member)
    }

    /// Lets members that have returned count again. `delivered` returns the time through which a member has
    /// everything, or `None` if it needs a repair.
    pub(super) fn readmit(&mut self, clock: Hlc, delivered: impl Fn(ActorId) -> Option<Hlc>) {
        self.left_behind.retain(|member, repaired| {
            let until = delivered(*member).filter(|_| !self.since.contains_key(member));
            *repaired = until.map(|_| repaired.unwrap_or(clock));
            until.zip(*repaired).is_none_or(|(until, repaired)| until < repaired)
        });
    }
}

/// Returns the nodes whose copies a quorum read may combine with this node's. `are_apart` returns whether one of two
/// nodes has removed tombstones without the other, whose deleted keys would then look like the latest state.
pub(super) fn compatible(
    me: ActorId,
    nodes: &[ActorId],
    are_apart: impl Fn(ActorId, ActorId) -> bool,
) -> Vec<ActorId> {
    let mut nodes = Vec::from(nodes);
    let all = nodes.clone();
    nodes.sort_by_cached_key(|node| all.iter().filter(|other| are_apart(*node, **other)).count());
    let mut kept = vec![me];
    for node in nodes {
        if kept.iter().all(|other| !are_apart(node, *other)) {
            kept.push(node);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> Hlc {
        Hlc::from_parts(second * 1_000, 0)
    }

    #[test]
    fn floor_ripens_after_the_delay_and_after_earlier_transfers() {
        let (mut floor, start) = (Floor::default(), Instant::now());
        let mut step = |second: u64, reached: u64, settled: u64| {
            let latest = Reached { floor: at(reached), known_at: at(second) };
            let now = start + Duration::from_secs(second);
            floor.advance(latest, at(settled), now, Duration::from_millis(500)).floor.millis() / 1_000
        };
        assert_eq!([step(10, 9, 10), step(13, 12, 12), step(14, 12, 12), step(20, 12, 12)], [0, 0, 9, 9]);
        assert_eq!([step(21, 20, 21), step(22, 3, 22), step(30, 29, 30)], [12, 3, 3]);
    }

    #[test]
    fn floor_is_drained_once_a_later_floor_has_passed_the_time_at_which_it_was_reached() {
        let mut floor = DrainedFloor::default();
        let mut step = |second: u64, reached: u64| {
            floor.advance(Reached { floor: at(reached), known_at: at(second) }).millis() / 1_000
        };
        assert_eq!([step(10, 8), step(11, 9), step(12, 10), step(20, 10), step(21, 20)], [0, 0, 8, 8, 10]);
        assert_eq!([step(22, 3), step(30, 29), step(31, 30)], [3, 3, 29]);
    }

    #[test]
    fn member_counts_again_once_a_repair_and_its_corrections_have_reached_it() {
        let (mut absences, member) = (Absences::default(), ActorId::new(1));
        absences.track(&[(member, at(5))], |_| true, at(10));
        let wait = Some(Duration::from_secs(20));
        assert!(!absences.have_lasted(wait, at(24)) && absences.have_lasted(wait, at(25)));
        assert!(!absences.have_lasted(None, at(1_000_000)));
        absences.leave_behind();
        absences.readmit(at(30), |_| Some(Hlc::MAX));
        assert!(absences.is_left_behind(member), "it is still absent");
        absences.track(&[], |_| true, at(31));
        for (second, delivered, is_behind) in [(32, None, true), (33, Some(32), true), (34, Some(33), false)]
        {
            absences.readmit(at(second), |_| delivered.map(at));
            assert_eq!(absences.is_left_behind(member), is_behind, "at {second}");
        }
    }

    #[test]
    fn absence_counts_only_from_the_first_reading_of_the_clock() {
        let mut absences = Absences::default();
        for clock in [Hlc::ZERO, at(1_000)] {
            absences.track(&[(ActorId::new(1), Hlc::ZERO)], |_| true, clock);
        }
        let wait = Some(Duration::from_secs(20));
        assert!(!absences.have_lasted(wait, at(1_019)) && absences.have_lasted(wait, at(1_020)));
    }

    #[test]
    fn quorum_read_leaves_out_the_node_that_most_others_have_left_behind() {
        let [me, stale, one, other] = [1, 2, 3, 4].map(ActorId::new);
        let are_apart = |a, b| a != b && (a == stale || b == stale) && a != me && b != me;
        assert_eq!(compatible(me, &[stale, one, other], are_apart), [me, one, other]);
        assert_eq!(compatible(stale, &[me, one, other], are_apart), [stale, me]);
    }
}
