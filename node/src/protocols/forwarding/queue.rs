//! The commands that wait for one owner. This module does no I/O, and is given the time.
//!
//! A request costs both nodes as much as many commands do, so the commands of all clients share batches. Batches
//! are held back while the owner is late, because a command that was never sent can still run elsewhere.

use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{Outcomes, SlotVisit, Work};

/// Maximum number of commands in a batch. An owner executes no more.
pub(crate) const COMMANDS_LIMIT: usize = 1024;
/// No more commands are added to a batch of this size.
const BATCH_BYTES_LIMIT: usize = 256 * 1024;
/// Maximum time that a batch waits for the reply to an earlier one. The owner may be far away.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(2);
/// No more batches are sent while this many await their replies.
const IN_FLIGHT_LIMIT: usize = 64;

/// How an owner responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    Prompt,
    /// A reply is late. Commands that need this owner wait, and the others use another.
    Late,
    /// It is not sent any commands.
    Silent,
}

/// The times after which an owner that owes a reply is [late](Health::Late) and [silent](Health::Silent).
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Patience {
    pub(super) late: Duration,
    pub(super) silent: Duration,
}

impl Patience {
    /// Returns the health of an owner that has owed a reply for this long.
    pub(super) fn judge(self, owed_for: Option<Duration>) -> Health {
        match owed_for {
            Some(time) if time >= self.silent => Health::Silent,
            Some(time) if time >= self.late => Health::Late,
            _ => Health::Prompt,
        }
    }
}

/// What has become of a batch.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum BatchResult {
    /// For each command that was executed, the place of its reply and whether its key exists.
    Answered {
        replies: Bytes,
        places: Vec<Option<(Range<usize>, bool)>>,
    },
    NotExecuted,
    /// It was sent, and may have been executed.
    Lost,
}

impl BatchResult {
    /// Splits a reply into the answers to its `commands`. Returns `None` if it is malformed.
    pub(super) fn of((outcomes, replies): Outcomes, commands: usize) -> Option<Self> {
        let mut end = 0_usize;
        let places = Vec::from_iter(outcomes.into_iter().map(|outcome| {
            let start = end;
            let outcome = outcome?;
            end = start.saturating_add(outcome.reply_bytes as usize);
            Some((start..end, outcome.is_hit))
        }));
        (places.len() <= commands && end == replies.len()).then_some(Self::Answered { replies, places })
    }
}

/// The result of a batch, which all of its clients share.
#[derive(Debug, Default)]
pub(super) struct SharedResult {
    result: OnceLock<BatchResult>,
    is_set: Notify,
    /// Whether the owner has answered. Large replies may still be in transit, and another owner would send them again.
    pub(super) is_arriving: AtomicBool,
}

impl SharedResult {
    pub(super) fn get(&self) -> Option<&BatchResult> {
        self.result.get()
    }

    pub(super) async fn wait(&self) {
        // The future receives notifications from the moment it is created.
        let is_set = self.is_set.notified();
        if self.get().is_none() {
            is_set.await;
        }
    }
}

/// Commands that share a request. Dropping the batch gives it a result, so no client waits for ever.
#[derive(Debug)]
pub(super) struct CommandBatch {
    pub(super) work: Work,
    pub(super) commands: BytesMut,
    pub(super) count: usize,
    pub(super) has_updates: bool,
    /// The slots of the updates. The batch holds them, because a client may leave before its update has ended.
    pub(super) visits: Vec<SlotVisit>,
    /// The keys that this node tracks or traces.
    pub(super) followed: Vec<Bytes>,
    /// Whether its updates go to another owner unless this one has just replied, or answers a probe promptly.
    pub(super) is_cautious: bool,
    pub(super) opened_at: Instant,
    /// Whether the owner may have received it.
    pub(super) is_sent: bool,
    pub(super) result: Arc<SharedResult>,
}

impl CommandBatch {
    pub(super) fn new(work: Work, now: Instant) -> Self {
        Self {
            work,
            commands: BytesMut::with_capacity(1000),
            count: 0,
            has_updates: false,
            visits: Vec::new(),
            followed: Vec::new(),
            is_cautious: false,
            opened_at: now,
            is_sent: false,
            result: Arc::default(),
        }
    }

    /// Appends a command, and returns its index.
    pub(super) fn push(&mut self, command: &[u8], is_update: bool) -> usize {
        self.commands.extend_from_slice(command);
        self.has_updates |= is_update;
        self.count += 1;
        self.count - 1
    }

    /// Sets the result, unless there is one already.
    pub(super) fn resolve(&mut self, result: BatchResult) {
        self.visits.clear();
        if self.result.result.set(result).is_ok() {
            self.result.is_set.notify_waiters();
        }
    }
}

impl Drop for CommandBatch {
    fn drop(&mut self) {
        self.resolve(if self.is_sent { BatchResult::Lost } else { BatchResult::NotExecuted });
    }
}

/// The unsent batches for one owner, and the times of those in flight.
#[derive(Debug, Default)]
pub(super) struct OwnerQueue {
    pub(super) patience: Patience,
    waiting: Vec<CommandBatch>,
    /// When each unanswered batch was taken for sending, oldest first.
    in_flight: Vec<Instant>,
    answered_at: Option<Instant>,
    /// The number of reasons to send the owner nothing.
    suspensions: usize,
}

impl OwnerQueue {
    /// Returns a batch with room for `commands` more commands. Its count is zero if it is new.
    pub(super) fn open(&mut self, work: &Work, commands: usize, now: Instant) -> &mut CommandBatch {
        let has_room = |batch: &CommandBatch| {
            batch.work == *work
                && batch.count + commands <= COMMANDS_LIMIT
                && batch.commands.len() < BATCH_BYTES_LIMIT
        };
        let index = self.waiting.iter().position(has_room).unwrap_or(self.waiting.len());
        if index == self.waiting.len() {
            self.waiting.push(CommandBatch::new(work.clone(), now));
        }
        &mut self.waiting[index]
    }

    /// Returns since when the owner has owed a reply without sending any.
    fn quiet_since(&self) -> Option<Instant> {
        self.in_flight.first().map(|sent_at| self.answered_at.map_or(*sent_at, |at| at.max(*sent_at)))
    }

    pub(super) fn health(&self, now: Instant) -> Health {
        if self.is_suspended() {
            Health::Silent
        } else {
            self.patience.judge(self.quiet_since().map(|since| now - since))
        }
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.suspensions > 0
    }

    pub(super) fn awaits_reply(&self) -> bool {
        !self.in_flight.is_empty() || !self.waiting.is_empty()
    }

    /// Returns when the next batch may be sent, unless that depends on a reply.
    fn due_at(&self, now: Instant) -> Option<Instant> {
        let may_send = self.health(now) == Health::Prompt && self.in_flight.len() < IN_FLIGHT_LIMIT;
        may_send.then(|| self.in_flight.last().map_or(now, |sent_at| *sent_at + BATCH_DELAY_MAX))
    }

    /// Returns the number of commands that [`poll_batches`](Self::poll_batches) would return now.
    pub(super) fn due_commands(&self, now: Instant) -> usize {
        let is_due = self.due_at(now).is_some_and(|due_at| due_at <= now);
        if is_due { self.waiting.iter().map(|batch| batch.count).sum() } else { 0 }
    }

    /// Returns the batches to send now. Report the end of each with [`handle_end`](Self::handle_end). Those that
    /// wait for a silent owner are given back to their clients.
    pub(super) fn poll_batches(&mut self, now: Instant) -> Vec<CommandBatch> {
        if self.health(now) == Health::Silent {
            self.waiting.clear();
        }
        if self.due_commands(now) == 0 {
            return Vec::new();
        }
        self.in_flight.extend(self.waiting.iter().map(|_| now));
        std::mem::take(&mut self.waiting)
    }

    /// Returns when to poll again if nothing else happens.
    pub(super) fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        let silent_at = self.quiet_since().map(|since| since + self.patience.silent);
        self.due_at(now).or(silent_at).filter(|_| !self.waiting.is_empty())
    }

    /// Records the end of a batch that was taken at `sent_at`. Without an answer, the owner is
    /// [suspended](Self::suspend).
    pub(super) fn handle_end(&mut self, sent_at: Instant, is_answered: bool, now: Instant) {
        if let Some(index) = self.in_flight.iter().position(|at| *at == sent_at) {
            self.in_flight.remove(index);
        }
        if is_answered { self.answered_at = Some(now) } else { self.suspend() }
    }

    /// Sends the owner nothing until a matching call of [`resume`](Self::resume).
    pub(super) fn suspend(&mut self) {
        self.suspensions += 1;
        self.waiting.clear();
    }

    pub(super) fn resume(&mut self) {
        self.suspensions = self.suspensions.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocols::forwarding::messages::ForwardedOutcome;

    const MS: Duration = Duration::from_millis(1);

    fn queue() -> OwnerQueue {
        OwnerQueue { patience: Patience { late: 10 * MS, silent: 100 * MS }, ..OwnerQueue::default() }
    }

    fn submit(queue: &mut OwnerQueue, now: Instant) -> Arc<SharedResult> {
        let batch = queue.open(&Work::Short { resp3: false }, 1, now);
        batch.push(b"INCR k\r\n", true);
        batch.result.clone()
    }

    fn counts(batches: &[CommandBatch]) -> Vec<usize> {
        batches.iter().map(|batch| batch.count).collect()
    }

    #[test]
    fn commands_share_a_batch_while_an_earlier_one_is_in_flight() {
        let (mut queue, now) = (queue(), Instant::now());
        submit(&mut queue, now);
        assert_eq!(counts(&queue.poll_batches(now)), [1]);
        (0..=COMMANDS_LIMIT).for_each(|_| drop(submit(&mut queue, now)));
        queue.open(&Work::Short { resp3: true }, 1, now).push(b"GET k\r\n", false);
        assert!(queue.poll_batches(now).is_empty());
        assert_eq!(queue.poll_timeout(now), Some(now + BATCH_DELAY_MAX));
        queue.handle_end(now, true, now + MS);
        assert_eq!(counts(&queue.poll_batches(now + MS)), [COMMANDS_LIMIT, 1, 1]);
        assert_eq!(queue.poll_timeout(now + MS), None);
    }

    #[test]
    fn only_the_batch_in_flight_is_lost_with_a_silent_owner() {
        let (mut queue, start) = (queue(), Instant::now());
        let first = submit(&mut queue, start);
        let mut sent = queue.poll_batches(start);
        sent[0].is_sent = true;
        let (late, silent) = (start + 10 * MS, start + 100 * MS);
        let second = submit(&mut queue, late);
        assert!(queue.poll_batches(late).is_empty());
        assert_eq!((queue.health(late), queue.poll_timeout(late)), (Health::Late, Some(silent)));
        assert!(queue.poll_batches(silent).is_empty());
        assert_eq!((first.get(), second.get()), (None, Some(&BatchResult::NotExecuted)));
        drop(sent);
        assert_eq!(first.get(), Some(&BatchResult::Lost));
        queue.handle_end(start, false, silent);
        assert_eq!(queue.health(silent), Health::Silent, "it has not answered a probe yet");
        queue.resume();
        assert_eq!(queue.health(silent), Health::Prompt);
    }

    #[test]
    fn reply_is_split_only_if_its_lengths_add_up() {
        let split = |lengths: &[Option<u32>], commands| {
            let outcome = |reply_bytes| ForwardedOutcome { reply_bytes, is_hit: true };
            let outcomes = lengths.iter().map(|length| length.map(outcome)).collect();
            BatchResult::of((outcomes, "abc".into()), commands)
        };
        let places = vec![Some((0..1, true)), None, Some((1..3, true))];
        let answered = BatchResult::Answered { replies: "abc".into(), places };
        assert_eq!(split(&[Some(1), None, Some(2)], 3), Some(answered));
        assert_eq!(split(&[Some(1), Some(2)], 1), None);
        assert_eq!(split(&[Some(u32::MAX), Some(4)], 2), None);
        assert_eq!(split(&[Some(2)], 1), None);
    }
}
