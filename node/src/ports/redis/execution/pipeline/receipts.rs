//! The receipts of Redis jobs: how a primary drafts them, and how the client's node reads them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::Pipeline;
use crate::base::execution_lock::{ExecutionGuard, ExecutionLock};
use crate::cluster::slot::slot_of;
use crate::ports::redis::command::Command;
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::execution::isolation::sole_key;
use crate::ports::redis::execution::transaction::Transaction;
use crate::ports::redis::protocol::{Args, OwnedArgs, try_split_reply};
use crate::protocols::routing::{JobId, JobResult, LaneGuard, RECEIPT_BYTES_LIMIT, Receipt, RoutingService};

/// The maximum number of requests whose slots are locked. Each batch of a job locks those of all remaining requests.
const LOCKED_REQUESTS_LIMIT: usize = 128;

/// The replies of a job that are in no logged receipt yet. A batch without changes logs none.
#[derive(Debug)]
pub(super) struct ReceiptDraft {
    id: JobId,
    /// The number of requests in the job.
    requests: usize,
    slots: Vec<u16>,
    /// The index of the first of these replies, or `None` if they begin with the next batch.
    first: Option<u32>,
    /// The replies that have left the output, and the offset in it of the others.
    earlier: Vec<u8>,
    start: usize,
}

impl ReceiptDraft {
    /// Keeps the replies in `output`, which is about to be emptied.
    pub(super) fn carry(&mut self, output: &[u8]) {
        if self.first.is_some() {
            self.earlier = self.joined(output);
        }
        self.start = 0;
    }

    /// Returns the replies, cut one byte after the limit for a receipt.
    fn joined(&self, output: &[u8]) -> Vec<u8> {
        let later = output.get(self.start..).unwrap_or_default();
        let room = (RECEIPT_BYTES_LIMIT + 1).saturating_sub(self.earlier.len());
        [&self.earlier[..], &later[..later.len().min(room)]].concat()
    }

    /// Returns the leading replies that fit into a receipt, and whether they are all.
    fn replies(&self, output: &[u8]) -> (Bytes, bool) {
        let mut replies = self.joined(output);
        let are_all = replies.len() <= RECEIPT_BYTES_LIMIT;
        if !are_all {
            let mut rest = &replies[..RECEIPT_BYTES_LIMIT];
            while try_split_reply(&mut rest).is_some() {}
            let whole = RECEIPT_BYTES_LIMIT - rest.len();
            // A copy frees the room of the reply that was cut.
            replies = replies[..whole].to_vec();
        }
        (replies.into(), are_all)
    }
}

/// The primary's side.
impl Pipeline {
    /// Makes each batch of the job that was just loaded log a receipt with its changes.
    pub(super) fn begin_receipts(&mut self, id: JobId, slot: u16) {
        let requests = self.routing.held.len();
        let mut slots = Vec::new();
        if !self.executor.session.engine.routing().has_one_primary() {
            slots.extend((0..requests).flat_map(|index| self.slots_of_held(index, slot)));
            slots.sort_unstable();
            slots.dedup();
        }
        self.routing.receipt =
            Some(Box::new(ReceiptDraft { id, requests, slots, first: None, earlier: Vec::new(), start: 0 }));
    }

    /// Takes the lock for a batch that logs a receipt.
    #[inline(never)]
    pub(super) fn lock_for_receipt<'a>(&self, lock: &'a ExecutionLock) -> ExecutionGuard<'a> {
        match self.sole_keys() {
            Some(keys) => lock.for_keys(&keys),
            None => lock.exclusive(),
        }
    }

    /// Returns the key of each unanswered request, or `None` if the batch needs the exclusive lock.
    fn sole_keys(&self) -> Option<Vec<&[u8]>> {
        let unanswered = self.routing.held.len() + usize::from(self.pending.is_some());
        if unanswered > LOCKED_REQUESTS_LIMIT || self.executor.reports_reads() {
            return None;
        }
        let requests = self.pending.iter().map(|pending| &pending.args).chain(&self.routing.held);
        requests.map(OwnedArgs::args).map(|args| sole_key(COMMANDS.named(args)?, args)).collect()
    }

    /// Returns whether the batch must end before a request, which can release the lock only if the earlier writes are
    /// logged with their receipt.
    pub(super) fn needs_own_receipt(&mut self, args: Args<'_>) -> bool {
        let command = self.executor.finder.find(args.at(0));
        command.is_some_and(|command| self.executor.builds_large_result(command, args))
            && self.executor.session.engine.has_unfinished_unit()
    }

    /// Notes where the replies of the batch that begins will be.
    pub(super) fn open_receipt(&mut self, output: &[u8]) {
        let unanswered = self.routing.held.len() + usize::from(self.pending.is_some());
        if let Some(draft) = self.routing.receipt.as_mut().filter(|draft| draft.first.is_none()) {
            draft.first = Some((draft.requests - unanswered) as u32);
            draft.start = output.len();
            draft.earlier.clear();
        }
    }

    /// Adds the receipt to the unit of the batch that ends.
    pub(super) fn log_receipt(&mut self, output: &[u8]) {
        let (Some(draft), Some(slot)) = (&mut self.routing.receipt, self.routing.routed_for) else { return };
        let session = &self.executor.session;
        let gap = session.outgoing.first_missing_reply();
        let has_messages = session.outgoing.has_early_reply();
        let (replies, are_all) = draft.replies(gap.and_then(|gap| output.get(..gap)).unwrap_or(output));
        let Some(first) = draft.first.filter(|_| !replies.is_empty()) else { return };
        let receipt = Receipt { id: draft.id, first, slots: draft.slots.clone(), replies, has_messages };
        let is_logged = session.engine.log_receipt(receipt, slot);
        if is_logged && are_all && gap.is_none() && session.deferred.is_none() {
            draft.first = None;
        }
    }

    /// Returns the slots of a held request's keys, including those of the transaction that it ends. A request without
    /// keys has the slot of its job.
    fn slots_of_held(&self, index: usize, job_slot: u16) -> Vec<u16> {
        let queued = self.executor.transaction.open().into_iter().flat_map(Transaction::queued);
        let requests = queued.map(|queued| &queued.args).chain(self.routing.held.get(index));
        let mut slots = Vec::new();
        for args in requests.map(OwnedArgs::args) {
            slots.extend(COMMANDS.named(args).into_iter().flat_map(|it| it.key_args(args)).map(slot_of));
        }
        if slots.is_empty() {
            slots.push(job_slot);
        }
        slots
    }
}

/// The side of the client's node.
impl Pipeline {
    /// Returns the replies that receipts have for a job of the first `count` held requests, whose primary has not
    /// answered. If a write stays in doubt, the connection closes after them: clients of Redis expect that of a
    /// crash, and many fail on an error.
    pub(super) async fn recover(&mut self, job: &LaneGuard<'_>, slot: u16, count: usize) -> JobResult {
        let session = &self.executor.session;
        let routing = session.engine.routing().clone();
        let client = session.client.clone();
        let slots = if routing.has_one_primary() {
            vec![vec![slot]; count]
        } else {
            (0..count).map(|index| self.slots_of_held(index, slot)).collect()
        };
        let found = client.closed.run_until_cancelled(find_replies(&routing, job, slots)).await;
        let (found, has_messages) = found.unwrap_or_default();
        if has_messages {
            // A crash may have lost them, and the client will not send them again.
            self.executor.session.engine.pubsub().announce_loss().await;
        }
        let writes = |args: Args<'_>| COMMANDS.named(args).is_some_and(Command::may_write);
        let mut unanswered = self.routing.held.iter().take(count).skip(found.len());
        self.executor.session.closing |= found.is_empty() || unanswered.any(|request| writes(request.args()));
        let mut replies = BytesMut::new();
        found.iter().for_each(|reply| replies.extend_from_slice(reply));
        JobResult { executed: found.len() as u32, replies: replies.freeze(), ..JobResult::default() }
    }
}

/// Returns the replies to the leading requests of a job, and whether they may stand for undelivered messages. `slots`
/// has those of each request. A reply counts only if the primaries of all its slots have the receipt, because each of
/// them has only its own part of the unit.
async fn find_replies(
    routing: &Arc<RoutingService>,
    job: &LaneGuard<'_>,
    slots: Vec<Vec<u16>>,
) -> (Vec<Bytes>, bool) {
    // By slot, the index up to which its primary has the replies.
    let mut replies = Vec::new();
    let mut known = BTreeMap::new();
    let requests = slots.len();
    let mut has_messages = false;
    for (index, slots) in slots.into_iter().enumerate() {
        for slot in slots {
            if known.get(&slot).is_some_and(|end| index < *end) {
                continue;
            }
            let receipt = routing.find_receipt(job, index as u32, slot).await;
            has_messages |= receipt.as_ref().is_some_and(|receipt| receipt.has_messages);
            let end = receipt.map_or(0, |receipt| append_replies(&mut replies, &receipt));
            if end <= index {
                replies.truncate(index);
                return (replies, has_messages);
            }
            known.insert(slot, end);
        }
    }
    replies.truncate(requests);
    (replies, has_messages)
}

/// Appends those replies of a receipt that continue `replies`. Returns the index after its last one.
fn append_replies(replies: &mut Vec<Bytes>, receipt: &Receipt) -> usize {
    let mut rest = &receipt.replies[..];
    let mut index = receipt.first as usize;
    while let Some(reply) = try_split_reply(&mut rest) {
        if index == replies.len() {
            replies.push(Bytes::copy_from_slice(reply));
        }
        index += 1;
    }
    index
}

#[cfg(test)]
mod tests {
    use rumour_transport::codec;

    use super::*;

    fn draft(start: usize) -> ReceiptDraft {
        let id = codec::decode(&[1, 1, 1]).expect("an ID has three numbers");
        ReceiptDraft { id, requests: 9, slots: Vec::new(), first: Some(0), earlier: Vec::new(), start }
    }

    #[test]
    fn receipt_has_the_unlogged_replies_of_earlier_batches_and_only_whole_replies() {
        let bulk = |bytes: usize| format!("${bytes}\r\n{}\r\n", "x".repeat(bytes));
        let (mut draft, read) = (draft(4), bulk(64 * 1024));
        draft.carry(format!(":0\r\n{read}").as_bytes());
        assert_eq!(draft.replies(b":1\r\n"), (format!("{read}:1\r\n").into(), true));
        let output = format!(":1\r\n{}:2\r\n", bulk(RECEIPT_BYTES_LIMIT));
        assert_eq!(draft.replies(output.as_bytes()), (format!("{read}:1\r\n").into(), false));
        draft.carry(output.as_bytes());
        assert_eq!(draft.replies(b":3\r\n"), (format!("{read}:1\r\n").into(), false));
    }

    #[test]
    fn overlapping_receipts_give_each_reply_once() {
        let (id, mut replies) = (draft(0).id, Vec::new());
        for (first, bytes, end) in [(0, ":0\r\n:1\r\n", 2), (1, ":1\r\n*1\r\n:2\r\n", 3), (0, ":0\r\n", 1)] {
            let receipt =
                Receipt { id, first, slots: Vec::new(), replies: bytes.into(), has_messages: false };
            assert_eq!(append_replies(&mut replies, &receipt), end);
        }
        assert_eq!(replies, [":0\r\n", ":1\r\n", "*1\r\n:2\r\n"]);
    }
}
