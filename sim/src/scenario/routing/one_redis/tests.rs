//! Histories that the check must accept, and histories that it must reject.

use super::history::{DeadlineHistory, Key, LINEARIZABLE, NO_LATE_EFFECT, Outcome};
use super::model::{Kind, Op};

/// The check depends only on the commands, so one key serves for all kinds.
const KEY: Key = Key { kind: Kind::Register, index: 0 };

impl DeadlineHistory {
    fn ended(mut self, op: Op, outcome: Outcome) -> Self {
        let index = self.begin(0, KEY, op, 0);
        self.end(index, outcome, 0);
        self
    }

    fn answered(self, op: Op, reply: &[i64]) -> Self {
        self.ended(op, Outcome::Answered(reply.to_vec()))
    }

    fn abandoned(self, op: Op) -> Self {
        self.ended(op, Outcome::TimedOut)
    }

    fn past_deadline(mut self) -> Self {
        let now = self.advance(0);
        self.set_deadline(now, |_| true);
        self
    }

    fn broken_rule(&self) -> Option<&'static str> {
        self.violations().first().map(|broken| broken.rule)
    }
}

#[test]
fn anomalies_are_not_linearizable() {
    let empty = DeadlineHistory::default;
    let anomalies = [
        empty().answered(Op::Set(7), &[1]).answered(Op::Get, &[]),
        empty().answered(Op::Set(7), &[1]).answered(Op::Delete, &[1]).answered(Op::Get, &[7]),
        empty().answered(Op::SetIfAbsent(7), &[1]).answered(Op::SetIfAbsent(8), &[1]),
        empty().ended(Op::Set(7), Outcome::Refused).answered(Op::Get, &[7]),
        empty().answered(Op::Get, &[7]).abandoned(Op::Set(7)),
        empty().abandoned(Op::Add(7)).answered(Op::Get, &[14]),
        empty().abandoned(Op::Add(7)).answered(Op::Get, &[7]).answered(Op::Get, &[]),
        empty().answered(Op::Push(7), &[1]).answered(Op::Pop, &[7]).answered(Op::Pop, &[7]),
        empty().abandoned(Op::Push(7)).answered(Op::Push(8), &[1]).answered(Op::Range, &[7, 8]),
        empty()
            .answered(Op::Add(1), &[1])
            .abandoned(Op::Sell)
            .answered(Op::Sell, &[0])
            .answered(Op::Get, &[-1]),
    ];
    for history in anomalies {
        assert_eq!(history.broken_rule(), Some(LINEARIZABLE), "{:?}", history.calls);
    }
}

#[test]
fn any_subset_of_the_writes_in_doubt_may_take_effect() {
    for total in 1..=8 {
        let history =
            DeadlineHistory::default().abandoned(Op::Add(1)).abandoned(Op::Add(2)).abandoned(Op::Add(4));
        let history = history.answered(Op::Get, &[]).answered(Op::Get, &[total]);
        assert_eq!(history.broken_rule(), (total == 8).then_some(LINEARIZABLE));
    }
}

#[test]
fn write_takes_effect_before_its_deadline_or_never() {
    let replaced = || DeadlineHistory::default().abandoned(Op::Set(7)).past_deadline();
    assert_eq!(replaced().answered(Op::Get, &[7]).broken_rule(), None);
    assert_eq!(replaced().answered(Op::Get, &[]).broken_rule(), None);

    let late = replaced().answered(Op::Get, &[]).answered(Op::Get, &[7]);
    assert_eq!(late.broken_rule(), Some(NO_LATE_EFFECT));
    let detail = late.violations().remove(0).detail;
    assert!(detail.contains("leads to 0..0 ms n0 Register0 Get: Answered([7])"), "{detail}");
    assert!(detail.contains("Set(7): TimedOut, deadline"), "{detail}");
}

#[test]
fn write_that_was_sent_after_its_deadline_must_not_run() {
    let mut history = DeadlineHistory::default().answered(Op::Push(7), &[1]);
    let paused = history.advance(0);
    history = history.abandoned(Op::Pop);
    history.set_deadline(paused, |_| true);
    assert_eq!(history.answered(Op::Range, &[]).broken_rule(), Some(NO_LATE_EFFECT));
}

#[test]
fn concurrent_increments_take_either_order_but_not_the_same_place() {
    for (total, rule) in [(2, None), (1, Some(LINEARIZABLE))] {
        let mut history = DeadlineHistory::default();
        let first = history.begin(1, KEY, Op::Add(1), 0);
        history = history.answered(Op::Add(1), &[1]);
        history.end(first, Outcome::Answered(vec![total]), 0);
        assert_eq!(history.broken_rule(), rule);
    }
}
