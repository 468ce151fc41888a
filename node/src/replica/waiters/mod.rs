//! The callers of all nodes that wait for an element in a key whose primary this node is.
//!
//! A change of such a key gives the oldest waiters a *turn*. A waiter uses its turn for an ordinary non-blocking
//! attempt, and its keys are reserved until then. Nothing is executed on a waiter's behalf, so one that has left
//! takes no element, and a failover leaves no idle waiter in doubt.

mod holds;
mod queues;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64;

use self::holds::Hold;
pub(crate) use self::queues::Queues;
use crate::base::lock_order::{Mutex, rank};

/// How long a held command waits before it checks its deadline, or returns to the node that has routed it.
pub(crate) const HOLD_STEP: Duration = Duration::from_millis(20);
/// The longest step, for a command in a long line. A held attempt must return before its turn counts as unused.
pub(crate) const HOLD_STEP_MAX: Duration = Duration::from_millis(200);
/// The number of takers of one key that have a turn at the same time. They share round trips, but attempt in order.
pub(crate) const TURNS_LIMIT: usize = 64;
const FILTER_CELLS: usize = 1024;

/// The identity of a waiter in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Ticket {
    /// The incarnation of the waiter's node.
    pub(crate) node: u64,
    pub(crate) number: u64,
}

/// What a waiter does with the element that it waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Interest {
    /// It leaves the element, so all such waiters get a turn together.
    Read,
    /// It uses the element up, so such waiters get their turns in order.
    Take,
    /// Like `Take`, from one end of a list.
    TakeHead,
    TakeTail,
    /// Like `Take`, for the entries that its consumer group has not delivered.
    Consume,
}

/// The part of a blocked request that its primary needs.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Wait {
    pub(crate) interest: Interest,
    /// The awaited keys, each with a [version](AwaitedKeyState::version) that has nothing for this waiter.
    pub(crate) sources: Vec<(Bytes, u64)>,
    /// The key to which the request moves its element.
    pub(crate) destination: Option<Bytes>,
    /// The consumer group for which it reads.
    pub(crate) group: Option<Bytes>,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct AwaitedKeyState {
    /// Zero for an absent key.
    pub(crate) version: u64,
    /// The number of waiters, of one group or of none, that may get a reply. It need not be exact above
    /// [`TURNS_LIMIT`].
    pub(crate) elements: usize,
}

/// A command that is about to use keys.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Visitor {
    /// Set if the command is an attempt of a waiter.
    pub(crate) ticket: Option<Ticket>,
    /// The waiters whose element the command cannot affect.
    pub(crate) spares: Option<Interest>,
}

/// The queues of one node. Their lock must not be taken under that of a shard.
#[derive(Debug)]
pub(crate) struct Waiters {
    filter: Arc<QueuedKeyFilter>,
    queues: Mutex<Queues, rank::Waiters>,
    /// Wakes the task that delivers [calls](Queues::poll_calls).
    pub(crate) called: Notify,
}

/// A guard for a command that uses keys with waiters. No other command uses these keys until it is dropped.
#[derive(Debug)]
pub(crate) struct Visit {
    waiters: Arc<Waiters>,
    keys: Vec<Bytes>,
    /// The waiter whose attempt the command was, and whether the attempt has ended its wait.
    attempt: Option<(Ticket, bool)>,
}

/// The result for a command that must let waiters go first.
#[derive(Debug)]
pub(crate) struct HeldCommand {
    waiters: Arc<Waiters>,
    hold: Hold,
    /// Its number among the held commands. It has one only while it waits, so that it delays no other before then.
    number: Option<u64>,
}

/// Counts the keys that have a queue by their hashes, so that commands on other keys take no lock.
#[derive(Debug)]
struct QueuedKeyFilter {
    total: AtomicUsize,
    cells: Box<[AtomicUsize]>,
}

impl Default for QueuedKeyFilter {
    fn default() -> Self {
        Self { total: AtomicUsize::new(0), cells: (0..FILTER_CELLS).map(|_| AtomicUsize::new(0)).collect() }
    }
}

impl QueuedKeyFilter {
    fn counts(&self, key: &[u8]) -> [&AtomicUsize; 2] {
        [&self.total, &self.cells[xxh3_64(key) as usize % FILTER_CELLS]]
    }
}

impl Default for Waiters {
    fn default() -> Self {
        let queues = Queues::default();
        let filter = queues.filter.clone();
        Self { filter, queues: Mutex::new(queues), called: Notify::new() }
    }
}

impl Waiters {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.filter.total.load(SeqCst) == 0
    }

    /// Returns `false` if a key certainly has no queue.
    #[inline]
    pub(crate) fn may_list(&self, key: &[u8]) -> bool {
        !self.is_empty() && self.filter.counts(key)[1].load(SeqCst) > 0
    }

    /// Admits a command to its keys, unless waiters go first.
    pub(crate) fn visit<'a>(
        self: &Arc<Self>,
        keys: impl Iterator<Item = &'a [u8]>,
        visitor: Visitor,
    ) -> Result<Option<Visit>, HeldCommand> {
        let keys = Vec::from_iter(keys.filter(|key| self.may_list(key)));
        if keys.is_empty() {
            return Ok(None);
        }
        let keys = self.admit(|queues| queues.enter(&keys, visitor))?;
        Ok(Some(Visit { waiters: self.clone(), keys, attempt: None }))
    }

    /// Checks that the turns which had begun at the first call have ended. `horizon` must then be `None`.
    pub(crate) fn follow_turns(self: &Arc<Self>, horizon: &mut Option<u64>) -> Result<(), HeldCommand> {
        self.admit(|queues| queues.follow_turns(horizon))
    }

    fn admit<R>(
        self: &Arc<Self>,
        decide: impl FnOnce(&mut Queues) -> Result<R, Hold>,
    ) -> Result<R, HeldCommand> {
        self.update(decide).map_err(|hold| HeldCommand { waiters: self.clone(), hold, number: None })
    }

    /// Changes the queues, and wakes the tasks that this concerns.
    pub(crate) fn update<R>(&self, change: impl FnOnce(&mut Queues) -> R) -> R {
        let mut queues = self.queues.lock();
        let result = change(&mut queues);
        let has_calls = queues.has_calls();
        let released = queues.poll_released();
        drop(queues);
        if has_calls {
            self.called.notify_one();
        }
        for command in released {
            command.notify_one();
        }
        result
    }
}

impl Visit {
    /// Ends the visit of a command that was executed. `is_served` matters only if it was a waiter's attempt.
    pub(crate) fn finish(mut self, ticket: Option<Ticket>, is_served: bool) {
        self.attempt = ticket.map(|ticket| (ticket, is_served));
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        self.waiters.update(|queues| queues.exit(&self.keys, self.attempt));
    }
}

impl HeldCommand {
    /// Waits until the command may be admitted, for at most one [step](hold_step) and at most `limit`.
    pub(crate) async fn wait(mut self, limit: Duration) {
        let woken = Arc::new(Notify::new());
        let (number, line_len) = self.waiters.update(|queues| queues.holds.insert(&self.hold, woken.clone()));
        self.number = Some(number);
        let lifted = async {
            while !self.waiters.update(|queues| queues.is_lifted(&self.hold)) {
                woken.notified().await;
            }
        };
        let _ = timeout(hold_step(line_len).min(limit), lifted).await;
    }
}

impl Drop for HeldCommand {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            self.waiters.update(|queues| queues.end_hold(&self.hold, number));
        }
    }
}

/// Returns the interval between the retries of each of `count` held commands. It grows with their number, or the
/// retries would crowd out the attempts that they wait for.
pub(crate) fn hold_step(count: usize) -> Duration {
    let steps = u32::try_from(1 + count / TURNS_LIMIT).unwrap_or(u32::MAX);
    HOLD_STEP.saturating_mul(steps).min(HOLD_STEP_MAX)
}
