//! The queues of jobs for each primary. Connections share requests, because a peer allows only so many streams.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{Either, select};
use rumour_transport::{NodeId, Peer};
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::RoutingService;
use super::jobs::{JOBS_LIMIT, Job, PackedOutcome};
use crate::base::lock_order::Mutex;
use crate::base::timeouts::SILENCE_LIMIT;
use crate::protocols::forwarding::{Payload, Prober, QUIET_LIMIT};
use crate::protocols::peers::send_queue::{BatchSender, Patience, SendQueue, send_batches};

/// No other node can execute the jobs, so only an unanswered probe ends the wait for a primary.
const PATIENCE: Patience = Patience { late: Duration::MAX, silent: Duration::MAX };

/// Jobs that share a request. A job without an outcome fails when its sender is dropped.
type JobBatch = Vec<((Job, Payload), oneshot::Sender<PackedOutcome>)>;

/// The primary, whether the link is for waiters, and whether it is for large jobs.
type LinkName = (NodeId, bool, bool);

/// The queue of jobs for one connection to a primary. Each client has at most one job in it.
pub(super) struct Link {
    peer: Peer,
    queue: Mutex<SendQueue<JobBatch>>,
    wake: Arc<Notify>,
}

impl Link {
    /// Returns `None` if the node has stopped sending.
    pub(super) fn submit(&self, job: Job, commands: Payload) -> Option<oneshot::Receiver<PackedOutcome>> {
        let mut queue = self.queue.lock();
        if queue.is_suspended() {
            return None;
        }
        let (done, outcome) = oneshot::channel();
        queue.open(|batch| batch.len() < JOBS_LIMIT, Vec::new).push(((job, commands), done));
        drop(queue);
        self.wake.notify_one();
        Some(outcome)
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.wake.notify_one();
    }
}

/// The links to each primary. A job holds a reference to its link until it is answered. The attempts of waiters have
/// their own link, because the requests in flight on the other one may be waiting for them. So do large jobs, because
/// the reply to their request waits for their replication.
#[derive(Default)]
pub(super) struct Links(Mutex<BTreeMap<LinkName, Arc<Link>>>);

impl Links {
    /// Returns whether any job waits for a reply from `peer`.
    pub(super) fn awaits(&self, peer: &Peer) -> bool {
        self.0.lock().iter().any(|((node, ..), link)| node == peer.node() && Arc::strong_count(link) > 1)
    }

    /// Releases the closed connections. A link's task ends with the last reference to the link.
    pub(super) fn drop_closed(&self) {
        self.0.lock().retain(|_, link| link.peer.is_open() || Arc::strong_count(link) > 1);
    }
}

impl RoutingService {
    pub(super) fn link(self: &Arc<Self>, peer: &Peer, is_for_waiters: bool, is_large: bool) -> Arc<Link> {
        let mut links = self.links.0.lock();
        let name = (peer.node().clone(), is_for_waiters, is_large);
        if let Some(link) = links.get(&name).filter(|link| link.peer.since() == peer.since()) {
            return link.clone();
        }
        let wake = Arc::<Notify>::default();
        let queue = Mutex::new(SendQueue::new(PATIENCE));
        let link = Arc::new(Link { peer: peer.clone(), queue, wake: wake.clone() });
        links.insert(name, link.clone());
        drop(links);

        let prober = self.forwarding.prober(peer);
        let sender = JobSender { service: self.clone(), link: Arc::downgrade(&link), prober, wake };
        self.peers.spawn(async move { send_batches(&sender, &sender.wake).await });
        link
    }
}

/// The sending side of a link. Dropping it fails the unsent jobs.
struct JobSender {
    service: Arc<RoutingService>,
    link: Weak<Link>,
    prober: Arc<Prober>,
    wake: Arc<Notify>,
}

impl JobSender {
    /// Probes a quiet primary. It counts as late meanwhile, so that the jobs which arrive share one batch.
    async fn responds(&self) -> bool {
        let mut probe = pin!(self.prober.responds(QUIET_LIMIT, SILENCE_LIMIT));
        if let Some(responds) = probe.as_mut().now_or_never() {
            return responds;
        }
        self.with_queue(|queue| queue.patience.late = Duration::ZERO);
        let responds = probe.await;
        self.with_queue(|queue| queue.patience = PATIENCE);
        self.wake.notify_one();
        responds
    }

    /// Sends jobs, and closes the connection if the primary falls silent.
    async fn exchange(&self, jobs: Vec<(Job, Payload)>) -> Vec<PackedOutcome> {
        let peer = &self.prober.peer;
        let exchange = pin!(self.service.exchange(peer, jobs));
        let probe = pin!(self.prober.await_silence(QUIET_LIMIT, SILENCE_LIMIT.saturating_sub(QUIET_LIMIT)));
        match select(exchange, probe).await {
            Either::Left((outcomes, _)) => outcomes,
            Either::Right(((), exchange)) => {
                close_silent(peer);
                exchange.await
            }
        }
    }
}

impl BatchSender for JobSender {
    type Batch = JobBatch;

    fn with_queue<R>(&self, with: impl FnOnce(&mut SendQueue<JobBatch>) -> R) -> Option<R> {
        Some(with(&mut self.link.upgrade()?.queue.lock()))
    }

    fn due_commands(&self) -> usize {
        self.with_queue(|queue| queue.due(Instant::now()).iter().map(Vec::len).sum()).unwrap_or(0)
    }

    async fn deliver(&self, mut batch: JobBatch, _: Patience, taken_at: Instant) {
        if !self.responds().await {
            close_silent(&self.prober.peer);
        }
        batch.retain(|(_, done)| !done.is_closed());
        if !batch.is_empty() {
            let (jobs, waiting): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
            let outcomes = self.exchange(jobs).await;
            self.prober.handle_reply();
            waiting.into_iter().zip(outcomes).for_each(|(done, outcome)| drop(done.send(outcome)));
        }
        self.with_queue(|queue| queue.handle_end(taken_at, true, Instant::now()));
    }
}

impl Drop for JobSender {
    fn drop(&mut self) {
        self.with_queue(SendQueue::suspend);
    }
}

fn close_silent(primary: &Peer) {
    if primary.is_open() {
        tracing::warn!(peer = %primary.node(), "the primary is silent: failing over to the next candidate");
        primary.close("the primary is silent");
    }
}
