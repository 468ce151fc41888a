//! The promises of routing, as rules for the history and the final state of an episode.

use super::history::{Caller, Op, OpCall, number_in};
use super::*;

/// The size up to which a reply must survive its primary.
const RECEIPT_BYTES: usize = 64 * 1024;

/// What has happened in an episode, as far as the promises depend on it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Events {
    /// A running primary that needs no majority may have been replaced, so its unanswered writes may merge late.
    pub(super) deposed: bool,
    /// Two sides may have had a primary each.
    pub(super) split: bool,
    /// The primary died while all members may have lagged.
    pub(super) lagged: bool,
    /// When the primary died, if no other node was paused or cut off from the successor.
    pub(super) died: Option<Instant>,
}

/// The calls of an episode that has ended in a healthy cluster.
pub(super) struct Review<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) name: &'a str,
    pub(super) events: Events,
    pub(super) caller: &'a Caller,
    pub(super) calls: Vec<OpCall>,
}

impl Review<'_> {
    pub(super) async fn check(&self) -> Result<(), Failed> {
        let mut reader = Client::connect(self.cluster, PRIMARY, "all").await?;
        self.check_replies();
        self.check_fields(&mut reader).await?;
        self.check_lists(&mut reader).await?;
        if !self.events.split && !self.events.lagged {
            self.check_locks(&mut reader).await?;
            self.check_totals();
            self.forbid("routed commands are linearizable", self.caller.mutex.borrow().violation());
        }
        Ok(())
    }

    fn forbid(&self, rule: &str, found: Option<impl std::fmt::Debug>) {
        if let Some(found) = found {
            self.cluster.violation(rule, format!("{}: {found:?}", self.name));
        }
    }

    fn calls_of(&self, op: Op) -> impl Iterator<Item = &OpCall> + Clone {
        self.calls.iter().filter(move |call| call.op == op)
    }

    /// Returns whether a call that got no reply may have taken effect. If the successor had a write of a dead primary,
    /// a client of another node would have got its reply.
    fn is_in_doubt(&self, call: &OpCall) -> bool {
        let fits = !matches!(call.op, Op::Script { padding_bytes } if padding_bytes >= RECEIPT_BYTES);
        let is_owed = fits && call.node != PRIMARY && self.events.died.is_some_and(|died| call.ended >= died);
        call.outcome == Err(Failed::Closed) && !is_owed
    }

    fn check_replies(&self) {
        let is_real = |call: &OpCall, reply: &Reply| {
            let added = || Reply::Integer(call.number as i64);
            match call.op {
                Op::Lock(_) | Op::Acquire => matches!(reply, Reply::Status | Reply::Bulk(None)),
                Op::Release(_) => matches!(reply, Reply::Integer(0 | 1)),
                Op::ReadMutex | Op::Pop | Op::Move => matches!(reply, Reply::Bulk(_)),
                Op::Push | Op::Increment => matches!(reply, Reply::Integer(1..)),
                Op::Add => *reply == added(),
                Op::Transaction { .. } => *reply == Reply::Array(vec![added(), Reply::Status, added()]),
                Op::Script { padding_bytes } => {
                    *reply
                        == Reply::Bulk(Some(format!("{}{}", call.number, "x".repeat(padding_bytes)).into()))
                }
                Op::Compare => matches!(reply, Reply::Array(sizes) if sizes.len() == 2),
            }
        };
        let wrong = self.calls.iter().find(|call| match &call.outcome {
            Ok(reply) => !is_real(call, reply),
            Err(failure) => !matches!(failure, Failed::Closed | Failed::Unavailable(_)),
        });
        self.forbid("a command gets its real reply, a refusal or a closed connection", wrong);
        // Sync merges the keys of two primaries one by one.
        let is_torn = |call: &&OpCall| matches!(&call.outcome, Ok(Reply::Array(sizes)) if sizes.first() != sizes.last());
        let torn = self.calls_of(Op::Compare).find(is_torn).filter(|_| !self.events.deposed);
        self.forbid("a transaction shows whole or not at all", torn);
    }

    async fn check_fields(&self, reader: &mut Client) -> Result<(), Failed> {
        let mut hashes = Vec::new();
        for name in ["added", "left", "right"] {
            let pairs = reader.call(&["HGETALL", &self.caller.key(name)]).await?.indices()?;
            hashes.push(BTreeMap::from_iter(pairs.as_chunks().0.iter().map(|&[number, sum]| (number, sum))));
        }
        for call in &self.calls {
            let runs_in = |hash: usize| hashes[hash].get(&call.number).map_or(0, |sum| sum / call.number);
            let (runs, other_runs) = match call.op {
                Op::Add => (runs_in(0), runs_in(0)),
                Op::Transaction { .. } | Op::Script { .. } => (runs_in(1), runs_in(2)),
                _ => continue,
            };
            let rule = match (runs, &call.outcome) {
                _ if runs != other_runs => "a transaction survives whole or not at all",
                (2.., _) => "no command runs twice",
                (0, Ok(_)) if !self.events.lagged => "an answered write is not lost",
                (1, Err(Failed::Unavailable(_))) => "a refused command has no effect",
                (1, Err(Failed::Closed)) if !self.is_in_doubt(call) => "a write that survives gets its reply",
                _ => continue,
            };
            self.forbid(rule, Some((runs, other_runs, call)));
        }
        Ok(())
    }

    async fn check_lists(&self, reader: &mut Client) -> Result<(), Failed> {
        let queued = reader.call(&["LRANGE", &self.caller.key("queue"), "0", "-1"]).await?.indices()?;
        let moved = reader.call(&["LRANGE", &self.caller.key("moved"), "0", "-1"]).await?.indices()?;
        let rule = "a move survives whole or not at all";
        self.forbid(rule, queued.iter().find(|element| moved.contains(element)));
        if self.events.lagged {
            return Ok(());
        }
        let taken = |op| Vec::from_iter(self.calls_of(op).filter_map(|call| number_in(&call.outcome)));
        let in_doubt = |op| self.calls_of(op).filter(|call| self.is_in_doubt(call)).count();
        let (popped, answered_moves) = (taken(Op::Pop), taken(Op::Move));
        let missing = answered_moves.iter().find(|element| !moved.contains(element));
        self.forbid("a moved element is in its destination", missing);
        let places = || popped.iter().chain(&queued).chain(&moved);
        let pushed = self.calls_of(Op::Push).filter(|call| call.outcome.is_ok()).map(|call| call.number);
        let lost = Vec::from_iter(pushed.filter(|element| !places().any(|other| other == element)));
        self.forbid("only a pop in doubt loses an element", (lost.len() > in_doubt(Op::Pop)).then_some(lost));
        let was_pushed = |element: usize| {
            self.calls_of(Op::Push)
                .any(|call| call.number == element && (call.outcome.is_ok() || self.is_in_doubt(call)))
        };
        self.forbid("an element was pushed", places().find(|element| !was_pushed(**element)));
        if self.events.split {
            return Ok(());
        }
        let delivered = repeats(popped.iter().chain(&answered_moves).chain(&queued));
        self.forbid("no answered pop is repeated", delivered.first());
        // The unanswered move of a deposed primary may add an element that its successor has taken.
        let (copies, late) = (repeats(places()), if self.events.deposed { in_doubt(Op::Move) } else { 0 });
        self.forbid("an element is in one place", (copies.len() > late).then_some(copies));
        let unanswered = moved.len().saturating_sub(answered_moves.len());
        let rule = "a write that survives gets its reply";
        self.forbid(rule, (unanswered > in_doubt(Op::Move)).then_some(moved));
        Ok(())
    }

    async fn check_locks(&self, reader: &mut Client) -> Result<(), Failed> {
        let mut holders = BTreeMap::new();
        for call in self.calls.iter().filter(|call| call.has_written()) {
            if let Op::Lock(lock) = call.op {
                self.forbid("a lock has one holder", holders.insert(lock, call).map(|other| (other, call)));
            }
        }
        for (lock, call) in holders {
            let stored = number_in(&reader.call(&["GET", &self.caller.key(lock)]).await);
            let rule = "a granted lock keeps its holder";
            self.forbid(rule, (stored != Some(call.number)).then_some((stored, call)));
        }
        Ok(())
    }

    /// A total that does not exceed an earlier one was computed from old data.
    fn check_totals(&self) {
        let totals = self.calls_of(Op::Increment).filter_map(|call| Some((number_in(&call.outcome)?, call)));
        let stale = totals.clone().find_map(|(total, call)| {
            let contradicts = |&(other_total, other): &(usize, &OpCall)| {
                other.number != call.number
                    && (other_total == total || other_total > total && other.ended < call.sent)
            };
            totals.clone().find(contradicts).map(|(_, other)| (other, call))
        });
        self.forbid("no command is answered from old data", stale);
    }
}

/// Returns each further occurrence of an element.
fn repeats<'a>(elements: impl Iterator<Item = &'a usize>) -> Vec<usize> {
    let mut sorted = Vec::from_iter(elements.copied());
    sorted.sort_unstable();
    sorted.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0]).collect()
}
