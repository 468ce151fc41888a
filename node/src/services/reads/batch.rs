//! Batches read requests to the same peer.
//!
//! The overhead of one request costs both nodes as much as many keys do. While requests to a peer are in
//! flight, further reads from that peer are therefore queued and sent as one request.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use rumour_transport::Peer;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Given, KEYS_LIMIT, ReadService, RequestedKey, Wanted};
use crate::peers::PeerError;
use crate::store::PREFETCH_LIMIT;

/// Number of in-flight requests to a peer at which further reads are queued.
const IN_FLIGHT_LIMIT: usize = 2;
/// Maximum time that queued reads wait for an in-flight request. The peer may be far away, or slow to answer
/// that request.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(2);
/// Timeout of a batch, in addition to three round trips. After it, the reads are sent individually, because a
/// large value for one of them may be delaying the rest.
const BATCH_TIMEOUT: Duration = Duration::from_millis(100);

/// A kind of read. Reads of equal kinds to the same peer can share a request. A read consists of items, which
/// are keys or commands.
pub(super) trait Read: Copy + Ord + Send + Sync + 'static {
    /// The peer's answer for a list of items.
    type Answer: Send;

    fn batches(service: &ReadService) -> &Mutex<Batches<Self>>;

    /// Sends these items and returns the answer for all of them.
    fn send(
        self,
        service: &ReadService,
        peer: &Peer,
        items: Vec<Bytes>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Self::Answer, PeerError>> + Send;

    /// Removes the answer for the last `items` items and returns it.
    fn split_off(answer: &mut Self::Answer, items: usize) -> Self::Answer;
}

/// Pending reads, by the peer's incarnation and the kind of read.
pub(super) type Batches<R> = BTreeMap<(u64, R), Batch<R>>;

pub(super) struct Batch<R: Read> {
    /// Number of in-flight requests that queued reads wait for.
    under_way: usize,
    waiting: VecDeque<Question<R>>,
}

struct Question<R: Read> {
    peer: Peer,
    items: Vec<Bytes>,
    deadline: Instant,
    answer: oneshot::Sender<Result<R::Answer, PeerError>>,
}

impl<R: Read> Batch<R> {
    /// Takes the reads for the next request. Returns an empty list if none are queued.
    fn next(&mut self) -> Vec<Question<R>> {
        // The caller may already have enough answers.
        self.waiting.retain(|question| !question.answer.is_closed());
        let (mut questions, mut items) = (Vec::new(), 0);
        while let Some(question) =
            self.waiting.pop_front_if(|question| items == 0 || items + question.items.len() <= KEYS_LIMIT)
        {
            items += question.items.len();
            questions.push(question);
        }
        questions
    }
}

/// Fetches a peer's latest state of some keys where it differs from this node's, and merges it.
impl Read for Wanted {
    type Answer = Given;

    fn batches(service: &ReadService) -> &Mutex<Batches<Self>> {
        &service.batches
    }

    async fn send(
        self,
        service: &ReadService,
        peer: &Peer,
        keys: Vec<Bytes>,
        deadline: Instant,
    ) -> Result<Given, PeerError> {
        let (store, mut keys) = (&service.replica.store, keys.into_iter());
        let mut asked = VecDeque::with_capacity(keys.len());
        while keys.len() > 0 {
            store.prefetch(keys.as_slice().iter().map(|key| &key[..]));
            let requested = |key: Bytes| RequestedKey { held: store.version_at(store.position(&key)), key };
            asked.extend(keys.by_ref().take(PREFETCH_LIMIT).map(requested));
        }
        service.fetch_from_peer(peer, asked, self, deadline).await
    }

    fn split_off(Given { progress, held, large }: &mut Given, items: usize) -> Given {
        let held = held.split_off(held.len().saturating_sub(items));
        Given { progress: *progress, held, large: large.clone() }
    }
}

impl ReadService {
    /// Fetches and merges a peer's state of keys that the caller has pinned.
    pub(super) async fn fetch_batched(
        self: &Arc<Self>,
        peer: &Peer,
        keys: &[Bytes],
        wanted: Wanted,
        deadline: Instant,
    ) -> Result<Given, PeerError> {
        let given = self.send_batched(peer, keys.to_vec(), wanted, deadline).await?;
        // This must not happen for an abandoned request: without the pin, this node may have written and
        // released the key after the peer read it.
        for (key, answer) in keys.iter().zip(&given.held) {
            if answer.has_contents && self.replica.store.is_foreign(key) {
                self.replica.note_fetched(key, peer.info().incarnation);
            }
        }
        Ok(given)
    }

    /// Sends a read as part of the next request of its kind. The peer reads its state after this call starts.
    pub(super) async fn send_batched<R: Read>(
        self: &Arc<Self>,
        peer: &Peer,
        items: Vec<Bytes>,
        kind: R,
        deadline: Instant,
    ) -> Result<R::Answer, PeerError> {
        let (answer, answered) = oneshot::channel();
        let whom = (peer.info().incarnation, kind);
        let begins = {
            let mut batches = R::batches(self).lock();
            let batch = batches.entry(whom).or_insert(Batch { under_way: 0, waiting: VecDeque::new() });
            batch.waiting.push_back(Question { peer: peer.clone(), items, deadline, answer });
            let begins = batch.under_way < IN_FLIGHT_LIMIT;
            batch.under_way += usize::from(begins);
            begins
        };
        if begins {
            self.peers.spawn(Arc::clone(self).send_queued_reads(whom));
        }
        tokio::select! {
            biased;
            answer = timeout_at(deadline, answered) => match answer {
                Ok(Ok(answer)) => answer,
                Ok(Err(_)) => Err(PeerError::Stopping),
                Err(_) => Err(PeerError::Timeout),
            },
            // No task may be left to send the request.
            () = self.peers.stop.cancelled() => Err(PeerError::Stopping),
        }
    }

    /// Sends one request after another as long as reads are queued. The future is boxed because the task
    /// spawns itself.
    fn send_queued_reads<R: Read>(self: Arc<Self>, whom: (u64, R)) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            while let Some(questions) = self.next_batch(whom) {
                let mut put = pin!(self.send_batch(questions, whom.1));
                if timeout(BATCH_DELAY_MAX, &mut put).await.is_err() {
                    // A new task sends the queued reads while this one waits for its reply.
                    self.peers.spawn(Arc::clone(&self).send_queued_reads(whom));
                    return put.await;
                }
            }
        })
    }

    /// Takes the reads for the next request. If there are none, the calling task must end.
    fn next_batch<R: Read>(&self, whom: (u64, R)) -> Option<Vec<Question<R>>> {
        let mut batches = R::batches(self).lock();
        let batch = batches.get_mut(&whom)?;
        let questions = batch.next();
        if !questions.is_empty() {
            return Some(questions);
        }
        batch.under_way -= 1;
        if batch.under_way == 0 {
            batches.remove(&whom);
        }
        None
    }

    /// Sends reads as one request. If that fails, retries each read separately, because one of them may be
    /// the cause.
    async fn send_batch<R: Read>(&self, mut questions: Vec<Question<R>>, kind: R) {
        if let [.., _, last] = &questions[..] {
            let deadline = questions.iter().fold(last.deadline, |latest, one| latest.max(one.deadline));
            let until = deadline.min(Instant::now() + BATCH_TIMEOUT + 3 * last.peer.rtt());
            let items = questions.iter().flat_map(|question| &question.items).cloned().collect();
            if let Ok(mut all) = kind.send(self, &last.peer, items, until).await {
                while let Some(Question { items, answer, .. }) = questions.pop() {
                    // The caller may already have enough answers.
                    let _ = answer.send(Ok(R::split_off(&mut all, items.len())));
                }
            }
        }
        let alone = questions.into_iter().map(|Question { peer, items, deadline, answer }| async move {
            let _ = answer.send(kind.send(self, &peer, items, deadline).await);
        });
        join_all(alone).await;
    }
}
