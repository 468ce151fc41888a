//! The history of a round, and the sequential model that it must fit.
//!
//! Strings are positive numbers and no member is added twice, so one number describes a key: its value or its
//! size, and 0 if it is missing. `SADD s 3` stands for the addition of three new members.

use crate::check::linearizable::{Operation, has_valid_order};
use crate::harness::prelude::*;

/// Commands that take effect atomically.
pub(super) struct Step {
    pub(super) client: usize,
    /// Increases with each step of a client, also within a pipeline.
    pub(super) position: usize,
    pub(super) commands: Vec<String>,
    /// The numbers in the replies, or `None` if they are not checked.
    pub(super) replies: Option<Vec<i64>>,
    pub(super) description: String,
}

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Model<'a> {
    keys: BTreeMap<&'a str, i64>,
    /// The position of each client's latest step.
    positions: BTreeMap<usize, usize>,
}

impl<'a> Model<'a> {
    /// Returns the state after `step`, or `None` if the step cannot come next.
    fn after(&self, step: &'a Step) -> Option<Self> {
        let mut next = self.clone();
        let is_in_order = next.positions.insert(step.client, step.position) < Some(step.position);
        let replies = Vec::from_iter(step.commands.iter().flat_map(|command| next.execute(command)));
        (is_in_order && step.replies.as_ref().is_none_or(|seen| *seen == replies)).then_some(next)
    }

    fn execute(&mut self, command: &'a str) -> Vec<i64> {
        let words = Vec::from_iter(command.split(' '));
        let key = words[1];
        let number: i64 = words.get(2).and_then(|word| word.parse().ok()).unwrap_or(0);
        let read = |key: &str| self.keys.get(key).copied().unwrap_or(0);
        let old = read(key);
        let (writes, replies) = match words[0] {
            "SET" => (vec![(key, number)], vec![]),
            "MSET" => (vec![(key, number), (words[3], number)], vec![]),
            "INCR" => (vec![(key, old + 1)], vec![old + 1]),
            "DEL" => (vec![(key, 0)], vec![old.min(1)]),
            "SADD" => (vec![(key, old + number)], vec![number]),
            "SPOP" => (vec![(key, old - old.min(number))], vec![old.min(number)]),
            "RENAME" => (vec![(key, 0), (words[2], old)], vec![]),
            _ => (vec![], words[1..].iter().copied().map(read).collect()),
        };
        self.keys.extend(writes);
        replies
    }
}

pub(super) fn is_linearizable(history: &[Operation<Step>]) -> bool {
    has_valid_order(history, Model::default(), |step, model| model.after(step))
}

/// Reduces a history that is not linearizable to the conflicting replies and the writes that may precede them.
pub(super) fn shrink(history: &mut Vec<Operation<Step>>) {
    for index in (0..history.len()).rev() {
        let replies = history[index].step.replies.take();
        if is_linearizable(history) {
            history[index].step.replies = replies;
            history[index].step.description.push_str(" (!)");
        }
    }
    let end = history.iter().filter(|it| it.step.replies.is_some()).map(|it| it.returned).max();
    let is_read = |command: &String| command.contains("GET") || command.starts_with("SCARD");
    history.retain(|it| Some(it.called) < end);
    history.retain(|it| it.step.replies.is_some() || !it.step.commands.iter().all(is_read));
}
