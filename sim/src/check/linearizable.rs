//! Checks that operations are linearizable: those on each strong key, or those of any sequential model.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

/// An operation on one key, with its result. `None` is the value of a missing key.
#[derive(Debug, Clone)]
pub(crate) enum Step {
    Read(Option<Bytes>),
    Write(Bytes),
    /// A conditional write. `is_done` is `None` if the client got no result.
    Swap {
        from: Option<Bytes>,
        to: Option<Bytes>,
        is_done: Option<bool>,
    },
}

impl Step {
    /// Returns the value after this step, or `None` if the step cannot take place on `value`.
    fn apply<'a>(&'a self, value: Value<'a>) -> Option<Value<'a>> {
        match self {
            Self::Read(read) => (read.as_ref() == value).then_some(value),
            Self::Write(written) => Some(Some(written)),
            Self::Swap { from, is_done: Some(false), .. } => (from.as_ref() != value).then_some(value),
            Self::Swap { from, to, .. } => (from.as_ref() == value).then_some(to.as_ref()),
        }
    }
}

type Value<'a> = Option<&'a Bytes>;

/// The return time of an operation that is not confirmed. It may take place at any time after its call, or never.
const NEVER: i64 = i64::MAX;

#[derive(Debug)]
pub(crate) struct Operation<S = Step> {
    pub(crate) called: i64,
    pub(crate) returned: i64,
    pub(crate) step: S,
}

fn is_linearizable(history: &[Operation]) -> bool {
    has_valid_order(history, None, |step, value| step.apply(*value))
}

/// Searches depth-first for a valid order of operations that are sorted by their calls (Wing and Gong's algorithm).
/// `apply` returns the value after a step, or `None` if the step cannot take place.
pub(crate) fn has_valid_order<'a, S, V: Clone + Ord>(
    history: &'a [Operation<S>],
    initial: V,
    apply: impl Fn(&'a S, &V) -> Option<V>,
) -> bool {
    // A state is the operations that may come next, the first one that is not among them yet, the value, and, if
    // the last operations were unconfirmed, the value before them.
    let mut stack = vec![(Vec::<usize>::new(), 0, initial, None::<V>)];
    let mut visited = BTreeSet::new();
    while let Some((mut open, mut next, value, confirmed)) = stack.pop() {
        while next < history.len() && open.iter().all(|&it| history[next].called < history[it].returned) {
            open.push(next);
            next += 1;
        }
        if open.iter().all(|&it| history[it].returned == NEVER) {
            return true;
        }
        for &chosen in &open {
            let Operation { step, returned, .. } = &history[chosen];
            // Unconfirmed operations can wait until a step needs them. Trying all their subsets would not end.
            let is_premature = confirmed.as_ref().is_some_and(|before| apply(step, before).is_some());
            let Some(after) = apply(step, &value).filter(|_| !is_premature) else { continue };
            let rest = open.iter().copied().filter(|&it| it != chosen).collect();
            let state = (
                rest,
                next,
                after,
                (*returned == NEVER).then(|| confirmed.as_ref().unwrap_or(&value).clone()),
            );
            if visited.insert(state.clone()) {
                stack.push(state);
            }
        }
    }
    false
}

/// The operations of all clients. Its times count events, so that no two are equal.
#[derive(Default)]
pub(crate) struct Histories {
    events: i64,
    by_key: BTreeMap<String, Vec<Operation>>,
}

impl Histories {
    pub(crate) fn now(&mut self) -> i64 {
        self.events += 1;
        self.events
    }

    /// Records an operation that was called at `called`. One that is not confirmed never returns.
    pub(crate) fn record(&mut self, key: &str, called: i64, step: Step, is_confirmed: bool) {
        let (step, returned) = match step {
            step if is_confirmed => (step, self.now()),
            Step::Read(_) => return,
            Step::Swap { from, to, .. } => (Step::Swap { from, to, is_done: None }, NEVER),
            write @ Step::Write(_) => (write, NEVER),
        };
        let history = self.by_key.entry(key.to_owned()).or_default();
        let position = history.partition_point(|it| it.called < called);
        history.insert(position, Operation { called, returned, step });
    }

    /// Describes a history that is not linearizable, if there is one.
    pub(crate) fn violation(&self) -> Option<String> {
        let (key, history) = self.by_key.iter().find(|(_, history)| !is_linearizable(history))?;
        Some(format!("{key}: {history:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_may_miss_only_a_write_that_is_unconfirmed() {
        for is_confirmed in [true, false] {
            let mut histories = Histories::default();
            let called = histories.now();
            histories.record("k", called, Step::Write("a".into()), is_confirmed);
            let called = histories.now();
            histories.record("k", called, Step::Read(None), true);
            assert_eq!(histories.violation().is_some(), is_confirmed);
        }
    }

    #[test]
    fn each_of_many_unconfirmed_writes_takes_place_at_most_once() {
        let mut histories = Histories::default();
        let mut call = |step, is_confirmed| {
            let called = histories.now();
            histories.record("k", called, step, is_confirmed);
            histories.violation()
        };
        let value = |number: u8| Bytes::from(vec![number]);
        (0..50).for_each(|number| assert_eq!(call(Step::Write(value(number)), false), None));
        call(Step::Swap { from: Some(value(7)), to: None, is_done: None }, false);
        assert_eq!(call(Step::Read(Some(value(9))), true), None);
        assert_eq!(call(Step::Read(None), true), None);
        assert!(call(Step::Read(Some(value(7))), true).is_some());
    }
}
