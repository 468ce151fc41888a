//! The operations of the clients, and the record of their outcomes.

use super::*;
use crate::check::linearizable::{Histories, Step};

/// Maximum time for an outcome, including the longest pause of a node.
const OUTCOME_BOUND: Duration = Duration::from_secs(45);

const SCRIPT: &str = "redis.call('HINCRBY', KEYS[1], ARGV[1], ARGV[1]) redis.call('HINCRBY', KEYS[2], ARGV[1], ARGV[1]) \
    return ARGV[1] .. string.rep('x', tonumber(ARGV[2]))";

/// Each call has a number from 1. It uses that number as its value, element or field, so its effect can be traced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Op {
    /// Takes the lock with this number, which is never released.
    Lock(usize),
    /// Takes the mutex.
    Acquire,
    /// Releases the mutex if this call has taken it.
    Release(usize),
    ReadMutex,
    Push,
    Pop,
    /// Moves an element from the queue to a second list.
    Move,
    /// Adds the call's number to its field of one hash.
    Add,
    /// Does so in two hashes, and writes a string in between.
    Transaction {
        padding_bytes: usize,
    },
    /// Does so in two hashes, and returns the call's number with padding.
    Script {
        padding_bytes: usize,
    },
    /// Reads the sizes of those two hashes in a transaction.
    Compare,
    Increment,
}

#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) number: usize,
    pub(super) op: Op,
    pub(super) node: usize,
}

pub(super) type OpCall = Call<Request, Reply>;

impl OpCall {
    /// Returns whether the reply says that the call has changed a key.
    pub(super) fn has_written(&self) -> bool {
        let is_read = matches!(self.op, Op::ReadMutex | Op::Compare);
        !is_read && !matches!(self.outcome, Err(_) | Ok(Reply::Bulk(None) | Reply::Integer(0)))
    }
}

/// Sends the operations of all clients in one episode, and records them.
#[derive(Default)]
pub(super) struct Caller {
    /// Distinguishes the keys from those of other histories.
    name: String,
    /// The calls that have ended.
    pub(super) history: History<Request, Reply>,
    pub(super) mutex: RefCell<Histories>,
    sent: Cell<usize>,
    /// The highest lock that was granted.
    granted: Cell<usize>,
    /// The call that was last seen to hold the mutex.
    holder: Cell<usize>,
}

impl Caller {
    pub(super) fn new(name: &str) -> Self {
        Self { name: name.replace(' ', "-"), ..Self::default() }
    }

    pub(super) fn key(&self, name: impl std::fmt::Display) -> String {
        format!("{SEQUENTIAL_MARK}{}:{name}", self.name)
    }

    /// Returns one operation of each kind. `Increment` is the last.
    pub(super) fn every_op(&self) -> [Op; 14] {
        let (granted, padding_bytes) = (self.granted.get(), 0);
        [
            Op::ReadMutex,
            Op::Compare,
            Op::Lock(granted),
            Op::Lock(granted + 1),
            Op::Release(self.holder.get()),
            Op::Acquire,
            Op::Pop,
            Op::Move,
            Op::Push,
            Op::Push,
            Op::Add,
            Op::Transaction { padding_bytes },
            Op::Script { padding_bytes },
            Op::Increment,
        ]
    }

    /// Returns a random operation, or a pipeline of them.
    pub(super) fn draw(&self, rng: &mut SmallRng) -> Vec<Op> {
        let (ops, count) = (self.every_op(), if rng.random_ratio(1, 5) { 3 } else { 1 });
        (0..count).map(|_| ops[rng.random_range(0..ops.len())]).collect()
    }

    /// Sends the operations at once, and records them. Returns whether the connection can be used again.
    pub(super) async fn perform(&self, client: &mut Client, node: usize, ops: &[Op]) -> bool {
        let first = self.sent.replace(self.sent.get() + ops.len()) + 1;
        let commands = Vec::from_iter((first..).zip(ops).map(|(number, op)| self.commands(*op, number)));
        let pipeline = commands.concat();
        let (sent, called) = (Instant::now(), self.mutex.borrow_mut().now());
        let outcomes = timeout(OUTCOME_BOUND, client.send(&pipeline)).await;
        let (mut outcomes, mut is_open) = (outcomes.unwrap_or_default().into_iter(), true);
        for ((number, op), commands) in (first..).zip(ops).zip(&commands) {
            // The outcome of a transaction is its first error, or else the reply to `EXEC`.
            let outcome = outcomes.by_ref().take(commands.len()).reduce(Result::and);
            let outcome =
                outcome.unwrap_or_else(|| Err(Failed::Other(format!("nothing for {OUTCOME_BOUND:?}"))));
            is_open &= matches!(outcome, Ok(_) | Err(Failed::Unavailable(_)));
            let request = Request { number, op: *op, node };
            self.record(Call { request, sent, ended: Instant::now(), outcome }, called);
        }
        is_open
    }

    fn commands(&self, op: Op, number: usize) -> Vec<Vec<String>> {
        let [mutex, queue, left, right] = ["mutex", "queue", "left", "right"].map(|name| self.key(name));
        let add = |key: &str| format!("HINCRBY {key} {number} {number}");
        let split = |command: &str| Vec::from_iter(command.split(' ').map(str::to_owned));
        let transaction = |commands: &[String]| {
            let commands = commands.iter().map(String::as_str);
            ["MULTI"].into_iter().chain(commands).chain(["EXEC"]).map(split).collect()
        };
        let command = match op {
            Op::Lock(lock) => format!("SET {} {number} NX", self.key(lock)),
            Op::Acquire => format!("SET {mutex} {number} NX"),
            Op::Release(holder) => format!("DELEX {mutex} IFEQ {holder}"),
            Op::ReadMutex => format!("GET {mutex}"),
            Op::Push => format!("LPUSH {queue} {number}"),
            Op::Pop => format!("RPOP {queue}"),
            Op::Move => format!("LMOVE {queue} {} RIGHT LEFT", self.key("moved")),
            Op::Add => add(&self.key("added")),
            Op::Transaction { padding_bytes } => {
                let pad = format!("SET {} {}", self.key("padding"), incompressible(padding_bytes));
                return transaction(&[add(&left), pad, add(&right)]);
            }
            Op::Script { padding_bytes } => {
                let arguments = split(&format!("2 {left} {right} {number} {padding_bytes}"));
                return vec![[vec!["EVAL".to_owned(), SCRIPT.to_owned()], arguments].concat()];
            }
            Op::Compare => return transaction(&[format!("HLEN {left}"), format!("HLEN {right}")]),
            Op::Increment => format!("INCR {}", self.key("total")),
        };
        vec![split(&command)]
    }

    fn record(&self, call: OpCall, called: i64) {
        let (value, is_done) =
            (|number: usize| Some(Bytes::from(number.to_string())), Some(call.has_written()));
        let step = match (call.op, &call.outcome) {
            (_, Err(Failed::Unavailable(_))) => None,
            (Op::Acquire, _) => Some(Step::Swap { from: None, to: value(call.number), is_done }),
            (Op::Release(holder), _) => Some(Step::Swap { from: value(holder), to: None, is_done }),
            (Op::ReadMutex, Ok(Reply::Bulk(holder))) => Some(Step::Read(holder.clone())),
            _ => None,
        };
        if let Some(step) = step {
            self.mutex.borrow_mut().record("mutex", called, step, call.outcome.is_ok());
        }
        match call.op {
            Op::Lock(lock) if call.outcome.is_ok() => self.granted.set(self.granted.get().max(lock)),
            Op::Acquire if call.has_written() => self.holder.set(call.number),
            Op::ReadMutex => self.holder.set(number_in(&call.outcome).unwrap_or(self.holder.get())),
            _ => {}
        }
        self.history.calls().push(call);
    }
}

/// Returns the number that a reply holds, as an integer or as a string.
pub(super) fn number_in(outcome: &Result<Reply, Failed>) -> Option<usize> {
    match outcome {
        Ok(Reply::Integer(number)) => usize::try_from(*number).ok(),
        Ok(Reply::Bulk(Some(text))) => std::str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    }
}

fn incompressible(bytes: usize) -> String {
    let mut rng = crate::seed::stream(0, "padding");
    (0..bytes).map(|_| char::from(rng.random_range(b'!'..=b'~'))).collect()
}
