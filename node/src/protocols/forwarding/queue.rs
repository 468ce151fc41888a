//! The batches of commands that wait in the [queue](SendQueue) for one owner, and their results.

use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use bytes::{Bytes, BytesMut};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{Outcomes, SlotVisit, Work};
use crate::protocols::peers::send_queue::SendQueue;

/// Maximum number of commands in a batch. An owner executes no more.
pub(crate) const COMMANDS_LIMIT: usize = 1024;
/// No more commands are added to a batch of this size.
const BATCH_BYTES_LIMIT: usize = 256 * 1024;

pub(super) type OwnerQueue = SendQueue<CommandBatch>;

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

impl OwnerQueue {
    /// Returns a batch with room for `commands` more commands. Its count is zero if it is new.
    pub(super) fn open_for(&mut self, work: &Work, commands: usize, now: Instant) -> &mut CommandBatch {
        let has_room = |batch: &CommandBatch| {
            batch.work == *work
                && batch.count + commands <= COMMANDS_LIMIT
                && batch.commands.len() < BATCH_BYTES_LIMIT
        };
        self.open(has_room, || CommandBatch::new(work.clone(), now))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::protocols::forwarding::messages::ForwardedOutcome;
    use crate::protocols::peers::send_queue::{BATCH_DELAY, Health, Patience};

    const MS: Duration = Duration::from_millis(1);

    fn queue() -> OwnerQueue {
        OwnerQueue::new(Patience { late: 10 * MS, silent: 100 * MS })
    }

    fn submit(queue: &mut OwnerQueue, now: Instant) -> Arc<SharedResult> {
        let batch = queue.open_for(&Work::Short { resp3: false }, 1, now);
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
        queue.open_for(&Work::Short { resp3: true }, 1, now).push(b"GET k\r\n", false);
        assert!(queue.poll_batches(now).is_empty());
        assert_eq!(queue.poll_timeout(now), Some(now + BATCH_DELAY));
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
