//! One attempt of a quorum read, as a state machine without I/O.
//!
//! ```text
//!  Needed ──────────────────┬──> Hedging ──> Everyone ──> Ended
//!     └──> CatchingUp ──────┘
//! ```
//!
//! An answer that reaches the level ends the attempt in any phase. Without spare owners, it begins at `Everyone`.

use std::time::Duration;

use tokio::time::Instant;

use crate::base::consistency::Tally;
use crate::base::timeouts::LAG_LIMIT;

/// How much longer owners are waited for if they have all replied, and this node is waiting for replication. Other
/// owners would report the same writes.
const CATCH_UP_PATIENCE: Duration = LAG_LIMIT.saturating_mul(2);

/// The owners and the times of an attempt.
#[derive(Debug, Clone, Copy)]
pub(super) struct Plan {
    /// The number of owners that are asked first. Their answers are enough if all of them count.
    pub(super) needed: usize,
    /// The number of other owners.
    pub(super) spare: usize,
    /// The time after which the needed owners are late.
    pub(super) late_after: Duration,
    /// How long further answers are awaited once they are unlikely to help. A retry is then better, because the
    /// answers that did not count may count by then.
    pub(super) pause: Duration,
    /// The end of the read. Each request ends then by itself, unless its large keys are arriving.
    pub(super) deadline: Instant,
    /// The time by which large keys may exceed the deadline.
    pub(super) grace: Duration,
    /// Whether enough owners are up. If not, the answers serve only read repair and the error's tally.
    pub(super) is_within_reach: bool,
}

/// The caller asks the needed owners, and then alternates between [`poll`](Self::poll) and one of the `handle_` methods.
#[derive(Debug)]
pub(super) struct Attempt {
    plan: Plan,
    phase: Phase,
    /// The number of requests in flight.
    pending: usize,
    answers: usize,
    /// Whether the answers, with this node's own, are as many as the level needs. Some of them have not counted.
    has_enough_answers: bool,
    /// When the attempt stops waiting.
    ends_at: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Only the needed owners have been asked.
    Needed {
        late_at: Instant,
    },
    /// They have all replied, and replication is delivering the writes that they have reported.
    CatchingUp {
        late_at: Instant,
    },
    /// A needed owner is late or has failed, or its answer did not count.
    Hedging,
    /// All owners have been asked.
    Everyone,
    Ended,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// Wait for the next request to end, and call `handle_timeout` if none has by then.
    WaitUntil(Instant),
    AskSpareOwners,
    End,
}

impl Attempt {
    pub(super) fn new(plan: &Plan, now: Instant) -> Self {
        let phase =
            if plan.spare == 0 { Phase::Everyone } else { Phase::Needed { late_at: now + plan.late_after } };
        let ends_at = if plan.is_within_reach {
            plan.deadline + plan.grace
        } else {
            plan.deadline.min(now + plan.pause)
        };
        Self { plan: *plan, phase, pending: plan.needed, answers: 0, has_enough_answers: false, ends_at }
    }

    pub(super) fn poll(&mut self, now: Instant) -> Action {
        match self.phase {
            Phase::Needed { late_at } | Phase::CatchingUp { late_at } if self.pending > 0 => {
                Action::WaitUntil(late_at.min(self.ends_at))
            }
            Phase::Needed { .. } | Phase::CatchingUp { .. } | Phase::Hedging => {
                self.phase = Phase::Everyone;
                self.pending += self.plan.spare;
                self.shorten_wait(now);
                Action::AskSpareOwners
            }
            Phase::Everyone if self.pending > 0 => Action::WaitUntil(self.ends_at),
            Phase::Everyone | Phase::Ended => Action::End,
        }
    }

    /// Handles an answer. `tally` is that of the key that is furthest from the level, with this answer.
    pub(super) fn handle_answer(&mut self, tally: Tally, now: Instant) {
        self.end_request();
        self.answers += 1;
        self.has_enough_answers = self.answers + 1 >= tally.needed;
        if tally.is_reached() {
            self.phase = Phase::Ended;
        }
        self.shorten_wait(now);
    }

    pub(super) fn handle_failure(&mut self, now: Instant) {
        self.end_request();
        if matches!(self.phase, Phase::Needed { .. } | Phase::CatchingUp { .. }) {
            self.phase = Phase::Hedging;
        }
        self.shorten_wait(now);
    }

    /// Handles the end of a wait. `replies` owners have replied so far, although their answers may be incomplete.
    /// `needs_pending` returns whether only a request in flight can reach the level, so that a retry would begin the
    /// wait for the same slow owner again.
    pub(super) fn handle_timeout(
        &mut self,
        replies: usize,
        needs_pending: impl FnOnce() -> bool,
        now: Instant,
    ) {
        let limit = self.plan.deadline + self.plan.grace;
        self.phase = match self.phase {
            Phase::Needed { late_at } if replies == self.plan.needed => {
                Phase::CatchingUp { late_at: late_at + CATCH_UP_PATIENCE }
            }
            Phase::Needed { .. } | Phase::CatchingUp { .. } | Phase::Hedging => Phase::Hedging,
            Phase::Everyone if self.ends_at < limit && needs_pending() => {
                self.ends_at = limit;
                Phase::Everyone
            }
            Phase::Everyone | Phase::Ended => Phase::Ended,
        };
        self.shorten_wait(now);
    }

    fn end_request(&mut self) {
        debug_assert!(self.pending > 0 && self.phase != Phase::Ended, "no request is awaited");
        self.pending = self.pending.saturating_sub(1);
    }

    /// Waits only for one more pause if the remaining owners have been asked and may not be needed.
    fn shorten_wait(&mut self, now: Instant) {
        if self.phase == Phase::Everyone && self.has_enough_answers {
            self.ends_at = self.ends_at.min(now + self.plan.pause);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const REACHED: Tally = Tally { answered: 2, needed: 2, owners: 3 };
    const UNCOUNTED: Tally = Tally { answered: 1, ..REACHED };

    /// The reader is one of three owners.
    fn plan(start: Instant) -> Plan {
        Plan {
            needed: 1,
            spare: 1,
            late_after: 10 * MS,
            pause: 50 * MS,
            deadline: start + 2_000 * MS,
            grace: Duration::ZERO,
            is_within_reach: true,
        }
    }

    fn begin(change: impl FnOnce(Plan) -> Plan) -> (Attempt, Instant) {
        let start = Instant::now();
        (Attempt::new(&change(plan(start)), start), start)
    }

    #[test]
    fn timely_answer_spares_the_other_owner() {
        let (mut attempt, start) = begin(|plan| plan);
        assert_eq!(attempt.poll(start), Action::WaitUntil(start + 10 * MS));
        attempt.handle_answer(REACHED, start + MS);
        assert_eq!(attempt.poll(start + MS), Action::End);
    }

    #[test]
    fn late_failed_or_uncounted_answer_brings_in_the_spare_owner() {
        let events: [fn(&mut Attempt, Instant); 3] = [
            |attempt, now| attempt.handle_timeout(0, || false, now),
            |attempt, now| attempt.handle_failure(now),
            |attempt, now| attempt.handle_answer(UNCOUNTED, now),
        ];
        for event in events {
            let (mut attempt, start) = begin(|plan| plan);
            event(&mut attempt, start + 10 * MS);
            assert_eq!(attempt.poll(start + 10 * MS), Action::AskSpareOwners);
            attempt.handle_answer(REACHED, start + 11 * MS);
            assert_eq!(attempt.poll(start + 11 * MS), Action::End);
        }
    }

    #[test]
    fn owner_that_has_replied_gets_more_time_once() {
        let (mut attempt, start) = begin(|plan| plan);
        attempt.handle_timeout(1, || false, start + 10 * MS);
        assert_eq!(attempt.poll(start + 10 * MS), Action::WaitUntil(start + 510 * MS));
        attempt.handle_timeout(1, || false, start + 510 * MS);
        assert_eq!(attempt.poll(start + 510 * MS), Action::AskSpareOwners);
    }

    #[test]
    fn silent_owners_are_awaited_until_the_deadline_and_its_grace() {
        let (mut attempt, start) = begin(|plan| Plan { spare: 0, grace: 100 * MS, ..plan });
        assert_eq!(attempt.poll(start), Action::WaitUntil(start + 2_100 * MS));
        attempt.handle_timeout(0, || true, start + 2_100 * MS);
        assert_eq!(attempt.poll(start + 2_100 * MS), Action::End);
    }

    #[test]
    fn slow_owner_is_awaited_beyond_a_pause_only_while_it_is_needed() {
        let (mut attempt, start) = begin(|plan| Plan { needed: 2, spare: 0, ..plan });
        attempt.handle_answer(UNCOUNTED, start);
        assert_eq!(attempt.poll(start), Action::WaitUntil(start + 50 * MS));
        attempt.handle_timeout(1, || true, start + 50 * MS);
        assert_eq!(attempt.poll(start + 50 * MS), Action::WaitUntil(start + 100 * MS));
        attempt.handle_timeout(1, || false, start + 100 * MS);
        assert_eq!(attempt.poll(start + 100 * MS), Action::End);
    }

    #[test]
    fn level_that_is_out_of_reach_takes_one_pause() {
        let (mut attempt, start) = begin(|plan| Plan { spare: 0, is_within_reach: false, ..plan });
        assert_eq!(attempt.poll(start), Action::WaitUntil(start + 50 * MS));
        attempt.handle_failure(start + MS);
        assert_eq!(attempt.poll(start + MS), Action::End, "no request is left");
    }
}
