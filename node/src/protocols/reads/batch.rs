//! Batches read requests to the same peer.
//!
//! The overhead of one request costs both nodes as much as many keys do. While requests to a peer are in
//! flight, further reads from that peer are therefore queued and sent as one request.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all, try_join_all};
use rumour_transport::Peer;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::request::LargeKeys;
use super::{Given, KEYS_LIMIT, ReadKeys, ReadService, TRANSFER_GRACE, Wanted, is_transferring};
use crate::base::timeouts::{BRIEF_WAIT, REPLY_TIMEOUT};
use crate::protocols::peers::PeerError;
use crate::protocols::peers::send_queue::gather;

/// Number of in-flight requests to a peer at which further reads are queued.
const IN_FLIGHT_LIMIT: usize = 2;
/// Maximum time that queued reads wait for an in-flight request. The peer may be far away, or slow to answer
/// that request.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(2);
/// Timeout of a batch, in addition to three round trips. After it, the reads are sent individually, because a
/// large value for one of them may be delaying the rest.
const BATCH_TIMEOUT: Duration = BRIEF_WAIT.saturating_mul(2);
/// A peer's incarnation, and what is wanted from it.
type Target = (u64, Wanted);

/// The pending reads of each target.
pub(super) type Batches = BTreeMap<Target, ReadBatch>;

#[derive(Default)]
pub(super) struct ReadBatch {
    /// Number of in-flight requests that queued reads wait for.
    under_way: usize,
    waiting: VecDeque<Question>,
}

struct Question {
    peer: Peer,
    keys: ReadKeys,
    deadline: Instant,
    answer: oneshot::Sender<Result<Given, PeerError>>,
}

impl ReadBatch {
    /// Takes the reads for the next request. Returns an empty list if none are queued.
    fn next(&mut self) -> Vec<Question> {
        // The caller may already have enough answers.
        self.waiting.retain(|question| !question.answer.is_closed());
        let mut keys = 0;
        let fits = |question: &&Question| {
            let is_first = keys == 0;
            keys += question.keys.len();
            is_first || keys <= KEYS_LIMIT
        };
        let count = self.waiting.iter().take_while(fits).count();
        self.waiting.drain(..count).collect()
    }
}

/// Completes once a question is overdue, and its caller no longer waits.
async fn await_abandoned(question: &Question) {
    sleep_until(question.deadline).await;
    while !question.answer.is_closed() {
        sleep(BATCH_TIMEOUT).await;
    }
}

impl ReadService {
    /// Fetches and merges a peer's state of keys, as part of the next request to that peer. The peer reads its
    /// state after this call starts. The caller pins the keys that may be evicted or released. Large keys
    /// that make progress may exceed the deadline.
    pub(super) async fn fetch_batched(
        self: &Arc<Self>,
        peer: &Peer,
        keys: &ReadKeys,
        wanted: Wanted,
        deadline: Instant,
    ) -> Result<Given, PeerError> {
        let given = self.request_batched(peer, keys, wanted, deadline).await?;
        self.complete(peer, keys, &given, deadline).await?;
        Ok(given)
    }

    /// The first half of [`fetch_batched`](Self::fetch_batched), which ends with the peer's reply.
    pub(super) async fn request_batched(
        self: &Arc<Self>,
        peer: &Peer,
        keys: &ReadKeys,
        wanted: Wanted,
        deadline: Instant,
    ) -> Result<Given, PeerError> {
        let (answer, answered) = oneshot::channel();
        let target = (peer.info().incarnation, wanted);
        self.enqueue(target, Question { peer: peer.clone(), keys: keys.clone(), deadline, answer });
        tokio::select! {
            biased;
            given = answered => given.map_err(|_| PeerError::Stopping)?,
            // No task may be left to send the request.
            () = self.peers.stop.cancelled() => Err(PeerError::Stopping),
        }
    }

    /// The second half, which waits for the changes of large keys.
    pub(super) async fn complete(
        &self,
        peer: &Peer,
        keys: &ReadKeys,
        given: &Given,
        mut deadline: Instant,
    ) -> Result<(), PeerError> {
        // The transfer of another key may have used up the time. Callers enforce absolute deadlines themselves.
        if given.held.iter().any(|answer| answer.lag.is_some()) && is_transferring(peer, REPLY_TIMEOUT) {
            deadline = deadline.max(Instant::now() + REPLY_TIMEOUT);
        }
        let answers = || keys.iter().zip(&given.held);
        // Each read waits by itself, so that a large key does not delay the rest of its batch.
        let mut lags = Vec::new();
        for (key, answer) in answers() {
            lags.extend(answer.lag.as_deref().map(|lag| self.catch_up(peer, key, lag, deadline)));
        }
        try_join_all(lags).await?;
        // This must not happen for an abandoned request: without the pin, this node may have written and
        // released the key after the peer read it.
        if !self.replica.store.slots.holds_all() {
            for (key, answer) in answers() {
                if answer.has_contents && self.replica.store.slots.is_foreign(&key.name) {
                    self.replica.foreign_copies().note_fetched(&key.name, peer.info().incarnation);
                }
            }
        }
        Ok(())
    }

    fn enqueue(self: &Arc<Self>, target: Target, question: Question) {
        let mut batches = self.batches.lock();
        let batch = batches.entry(target).or_default();
        batch.waiting.push_back(question);
        // A task is already on its way to the reads that were queued before.
        if batch.under_way == 0 || batch.under_way < IN_FLIGHT_LIMIT && batch.waiting.len() == 1 {
            batch.under_way += 1;
            drop(batches);
            self.peers.spawn(Arc::clone(self).send_queued_reads(target));
        }
    }

    /// Sends one request after another as long as reads are queued. The future is boxed because the task
    /// spawns itself, and only once there is something to send because it is large.
    fn send_queued_reads(self: Arc<Self>, target: Target) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                gather(|| self.batches.lock().get(&target).map_or(0, |batch| batch.waiting.len())).await;
                let Some(questions) = self.next_batch(target) else { return };
                let mut put = Box::pin(self.send_batch(questions, target.1));
                if timeout(BATCH_DELAY_MAX, &mut put).await.is_err() {
                    // A new task sends the queued reads while this one waits for its reply.
                    self.peers.spawn(Arc::clone(&self).send_queued_reads(target));
                    return put.await;
                }
            }
        })
    }

    /// Takes the reads for the next request. If there are none, the calling task must end.
    fn next_batch(&self, target: Target) -> Option<Vec<Question>> {
        let mut batches = self.batches.lock();
        let batch = batches.get_mut(&target)?;
        let questions = batch.next();
        if !questions.is_empty() {
            return Some(questions);
        }
        batch.under_way -= 1;
        if batch.under_way == 0 {
            batches.remove(&target);
        }
        None
    }

    /// Sends reads as one request. If that fails, retries each read separately, because one of them may be
    /// the cause.
    async fn send_batch(&self, questions: Vec<Question>, wanted: Wanted) {
        let Some(last) = questions.last() else { return };
        let mut until = questions.iter().fold(last.deadline, |first, one| first.min(one.deadline));
        let mut grace = TRANSFER_GRACE;
        if questions.len() > 1 {
            until = until.min(Instant::now() + BATCH_TIMEOUT + 3 * last.peer.rtt());
            grace = Duration::ZERO;
        }
        let mut keys = Vec::with_capacity(questions.iter().map(|question| question.keys.len()).sum());
        questions.iter().for_each(|question| keys.extend(question.keys.iter()));
        let given = tokio::select! {
            biased;
            given = self.request_states(&last.peer, &keys, wanted, LargeKeys::ByPositions, until, grace) => given,
            () = await_abandoned(last), if !grace.is_zero() => Err(PeerError::Timeout),
        };
        // A caller may already have enough answers.
        match (given, <[Question; 1]>::try_from(questions)) {
            (given, Ok([only])) => _ = only.answer.send(given),
            (Ok(Given { progress, held }), Err(questions)) => {
                let mut held = held.into_iter();
                for Question { keys, answer, .. } in questions {
                    _ = answer.send(Ok(Given { progress, held: held.by_ref().take(keys.len()).collect() }));
                }
            }
            (Err(_), Err(questions)) => {
                join_all(questions.into_iter().map(|question| self.send_alone(question, wanted))).await;
            }
        }
    }

    fn send_alone(&self, question: Question, wanted: Wanted) -> BoxFuture<'_, ()> {
        Box::pin(self.send_batch(vec![question], wanted))
    }
}
