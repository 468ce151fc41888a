//! The calls of an episode, and the check that one Redis could have given their replies.
//!
//! A write without a reply is in doubt: it may take effect once at any later time, or never. A script that knows more
//! gives the write a deadline.

use std::fmt;

use super::model::{Kind, Op};
use super::*;
use crate::check::linearizable::{Operation, has_valid_order};

pub(super) const LINEARIZABLE: &str = "routed commands are linearizable";
pub(super) const NO_LATE_EFFECT: &str = "an unanswered write takes no effect after its deadline";

/// The distance between two events. The search places the steps of a deadline in between.
const TICKS_PER_EVENT: i64 = 4;
/// The number of answered calls in a violation, whose length is limited. The trace has all calls.
const SHOWN_CALLS: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) kind: Kind,
    pub(super) index: usize,
}

/// The time of an event. Ticks also order the events of one millisecond.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Time {
    tick: i64,
    ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    Pending,
    Answered(Vec<i64>),
    /// The node replied that it has not executed the command.
    Refused,
    Closed,
    TimedOut,
}

#[derive(Debug, Clone)]
pub(super) struct Attempt {
    key: Key,
    op: Op,
    pub(super) node: usize,
    pub(super) sent: Time,
    pub(super) ended: Option<Time>,
    outcome: Outcome,
    /// The time after which the call must not take effect, unless it is answered.
    deadline: Option<Time>,
}

#[derive(Default)]
pub(super) struct DeadlineHistory {
    ticks: i64,
    /// In the order in which they were sent.
    pub(super) calls: Vec<Attempt>,
}

impl Attempt {
    pub(super) fn is_answered(&self) -> bool {
        matches!(self.outcome, Outcome::Answered(_))
    }

    fn is_in_doubt(&self) -> bool {
        self.op.is_write() && !self.is_answered() && self.outcome != Outcome::Refused
    }
}

impl DeadlineHistory {
    pub(super) fn advance(&mut self, ms: u64) -> Time {
        self.ticks += TICKS_PER_EVENT;
        Time { tick: self.ticks, ms }
    }

    /// Records the start of a call, and returns its index.
    pub(super) fn begin(&mut self, node: usize, key: Key, op: Op, ms: u64) -> usize {
        let sent = self.advance(ms);
        self.calls.push(Attempt {
            key,
            op,
            node,
            sent,
            ended: None,
            outcome: Outcome::Pending,
            deadline: None,
        });
        self.calls.len() - 1
    }

    pub(super) fn end(&mut self, index: usize, outcome: Outcome, ms: u64) -> &Attempt {
        let ended = self.advance(ms);
        let call = &mut self.calls[index];
        call.ended = Some(ended);
        call.outcome = outcome;
        call
    }

    /// Forbids the selected calls so far to take effect after `deadline`, unless they are answered.
    pub(super) fn set_deadline(&mut self, deadline: Time, selects: impl Fn(&Attempt) -> bool) {
        for call in &mut self.calls {
            if selects(call) {
                call.deadline = Some(call.deadline.unwrap_or(deadline).min(deadline));
            }
        }
    }

    pub(super) fn writes_in_doubt(&self, key: Key) -> usize {
        self.calls.iter().filter(|call| call.key == key && call.is_in_doubt()).count()
    }

    pub(super) fn keys(&self) -> BTreeSet<Key> {
        self.calls.iter().map(|call| call.key).collect()
    }

    /// Returns a violation for each key whose calls have no valid order.
    pub(super) fn violations(&self) -> Vec<Broken> {
        self.keys().into_iter().filter_map(|key| self.violation_of(key)).collect()
    }

    fn violation_of(&self, key: Key) -> Option<Broken> {
        let calls = Vec::from_iter(self.calls.iter().filter(|call| call.key == key));
        let end = self.ticks + TICKS_PER_EVENT;
        let late = first_unexplained(&calls, |call| call.deadline.map_or(end, |deadline| deadline.tick))?;
        Some(match first_unexplained(&calls, |_| end) {
            Some(wrong) => Broken { rule: LINEARIZABLE, detail: describe(&calls, wrong) },
            None => Broken { rule: NO_LATE_EFFECT, detail: describe(&calls, late) },
        })
    }
}

enum Step<'a> {
    Answered(&'a Attempt),
    /// A write that has no effect if it is ordered after its deadline.
    InDoubt {
        op: Op,
        deadline: i64,
    },
    Deadline(i64),
}

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    value: Vec<i64>,
    passed_deadline: i64,
}

/// Every step gets a return time, because the search's shortcut for those without one holds only for registers.
fn steps_of<'a>(calls: &[&'a Attempt], deadline_of: impl Fn(&Attempt) -> i64) -> Vec<Operation<Step<'a>>> {
    let mut steps = Vec::new();
    let mut deadlines = BTreeSet::new();
    for &call in calls {
        let called = call.sent.tick;
        let deadline = deadline_of(call);
        if let Some(ended) = call.ended.filter(|_| call.is_answered()) {
            steps.push(Operation { called, returned: ended.tick, step: Step::Answered(call) });
        } else if call.is_in_doubt() && called < deadline {
            let step = Step::InDoubt { op: call.op, deadline };
            steps.push(Operation { called, returned: deadline + 3, step });
            deadlines.insert(deadline);
        }
    }
    for deadline in deadlines {
        steps.push(Operation {
            called: deadline + 1,
            returned: deadline + 2,
            step: Step::Deadline(deadline),
        });
    }
    steps.sort_by_key(|step| step.called);
    steps
}

/// Returns `None` if the calls have a valid order. Otherwise returns the first reply that no attempt could include,
/// or else the last call.
fn first_unexplained<'a>(
    calls: &[&'a Attempt],
    deadline_of: impl Fn(&Attempt) -> i64,
) -> Option<&'a Attempt> {
    let steps = steps_of(calls, deadline_of);
    let explained = RefCell::new(BTreeSet::new());
    let is_valid = has_valid_order(steps.as_slice(), State::default(), |step, state: &State| {
        let mut state = state.clone();
        match *step {
            Step::Answered(call) => {
                if call.outcome != Outcome::Answered(call.op.execute(&mut state.value)) {
                    return None;
                }
                explained.borrow_mut().insert(call.sent);
            }
            Step::InDoubt { op, deadline } if deadline > state.passed_deadline => {
                op.execute(&mut state.value);
            }
            Step::InDoubt { .. } => {}
            Step::Deadline(deadline) => state.passed_deadline = deadline,
        }
        Some(state)
    });
    if is_valid {
        return None;
    }
    let explained = explained.into_inner();
    let others = calls.iter().filter(|call| call.is_answered() && !explained.contains(&call.sent));
    others.min_by_key(|call| call.ended).or(calls.last()).copied()
}

fn describe(calls: &[&Attempt], wrong: &Attempt) -> String {
    let earlier = || calls.iter().filter(|call| wrong.ended.is_none_or(|ended| call.sent < ended));
    let mut lines = vec![format!("no order of the calls leads to {wrong}"), "writes in doubt:".to_owned()];
    lines.extend(earlier().filter(|call| call.is_in_doubt()).map(ToString::to_string));
    lines.push("answered calls, latest first:".to_owned());
    lines
        .extend(earlier().rev().filter(|call| call.is_answered()).take(SHOWN_CALLS).map(ToString::to_string));
    lines.push("refused writes, latest first:".to_owned());
    let refused = earlier().rev().filter(|call| call.op.is_write() && call.outcome == Outcome::Refused);
    lines.extend(refused.map(ToString::to_string));
    lines.join("\n  ")
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}{}", self.kind, self.index)
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, op, outcome, sent, .. } = self;
        let ended = self.ended.unwrap_or(*sent);
        write!(f, "{}..{} ms {} {key} {op:?}: {outcome:?}", sent.ms, ended.ms, node_name(self.node))?;
        match self.deadline.filter(|_| self.is_in_doubt()) {
            Some(deadline) if deadline < *sent => write!(f, ", must not run"),
            Some(deadline) => write!(f, ", deadline {} ms", deadline.ms),
            None => Ok(()),
        }
    }
}
