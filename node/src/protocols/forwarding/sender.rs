//! Sends the queued batches of one link to its owner.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::ForwardingService;
use super::links::Link;
use super::prober::Prober;
use super::queue::{CommandBatch, OwnerQueue};
use crate::base::timeouts::SILENCE_LIMIT;
use crate::protocols::peers::send_queue::{BatchSender, Patience, send_batches};

/// The pause before each probe of an owner that has failed.
const PROBE_PAUSE: Duration = Duration::from_secs(1);

/// The sending side of a link. Dropping it removes the link, which gives the unsent batches back to their clients.
pub(super) struct LinkSender {
    pub(super) service: Arc<ForwardingService>,
    pub(super) prober: Arc<Prober>,
    pub(super) wake: Arc<Notify>,
}

impl LinkSender {
    fn serves(&self, link: &Link) -> bool {
        link.sender.as_ref().is_some_and(|wake| Arc::ptr_eq(wake, &self.wake))
    }

    pub(super) async fn run(self) {
        send_batches(&self, &self.wake).await;
    }
}

impl BatchSender for LinkSender {
    type Batch = CommandBatch;

    fn with_queue<R>(&self, with: impl FnOnce(&mut OwnerQueue) -> R) -> Option<R> {
        let mut links = self.service.links.lock();
        links.all.iter_mut().find(|link| self.serves(link)).map(|link| with(&mut link.queue))
    }

    fn due_commands(&self) -> usize {
        self.with_queue(|queue| queue.due(Instant::now()).iter().map(|batch| batch.count).sum()).unwrap_or(0)
    }

    /// Sends a batch and resolves it. After a failure, keeps the owner suspended until it answers a probe.
    async fn deliver(&self, mut batch: CommandBatch, patience: Patience, taken_at: Instant) {
        let result = self.service.exchange(&self.prober, patience, &mut batch).await;
        let owner = self.prober.peer.node();
        let now = Instant::now();
        let paces = &self.service.reads.paces;
        match &result {
            Ok(_) => paces.lock().answered(owner, now - batch.opened_at),
            Err(_) => paces.lock().missed(owner, now),
        }
        self.with_queue(|queue| queue.handle_end(taken_at, result.is_ok(), now));
        if let Ok((result, written)) = result {
            return self.service.complete(&self.prober.peer, batch, result, written).await;
        }
        drop(batch);
        while self.prober.peer.is_open() {
            sleep(PROBE_PAUSE).await;
            if self.prober.responds(Duration::ZERO, SILENCE_LIMIT).await {
                self.with_queue(OwnerQueue::resume);
                return;
            }
        }
    }
}

impl Drop for LinkSender {
    fn drop(&mut self) {
        self.service.links.lock().all.retain(|link| !self.serves(link));
    }
}
