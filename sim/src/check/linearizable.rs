//! Checks that the operations on each strong key are linearizable.

use std::collections::BTreeMap;

use bytes::Bytes;
use porcupine_rs::{Model, Operation, check_operations};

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

#[derive(Debug, Clone)]
struct Key;

impl Model for Key {
    type State = Option<Bytes>;
    type Op = Step;
    type Metadata = ();

    fn init() -> Self::State {
        None
    }

    fn step(state: &Self::State, step: &Step) -> (bool, Self::State) {
        match step {
            Step::Read(value) => (value == state, state.clone()),
            Step::Write(value) => (true, Some(value.clone())),
            Step::Swap { from, to, is_done } if from == state => (*is_done != Some(false), to.clone()),
            Step::Swap { is_done, .. } => (*is_done != Some(true), state.clone()),
        }
    }
}

/// The operations of all clients. Its times count events, so that no two are equal.
#[derive(Default)]
pub(crate) struct Histories {
    events: i64,
    by_key: BTreeMap<String, Vec<Operation<Key>>>,
}

impl Histories {
    pub(crate) fn now(&mut self) -> i64 {
        self.events += 1;
        self.events
    }

    /// Records an operation that was called at `called`. One that is not confirmed never returns.
    pub(crate) fn record(&mut self, key: &str, called: i64, step: Step, is_confirmed: bool) {
        let (step, return_time) = match step {
            step if is_confirmed => (step, self.now()),
            Step::Read(_) => return,
            Step::Swap { from, to, .. } => (Step::Swap { from, to, is_done: None }, i64::MAX),
            write @ Step::Write(_) => (write, i64::MAX),
        };
        let operation =
            Operation { client_id: None, call_time: called, return_time, op: step, metadata: None };
        self.by_key.entry(key.to_owned()).or_default().push(operation);
    }

    /// Describes a history that is not linearizable, if there is one.
    pub(crate) fn violation(&self) -> Option<String> {
        let (key, history) = self.by_key.iter().find(|(_, history)| !check_operations(history))?;
        let steps = Vec::from_iter(history.iter().map(|it| (it.call_time, it.return_time, &it.op)));
        Some(format!("{key}: {steps:?}"))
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
}
