//! The task that sends the queued batches of one link. It never sends a batch twice.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::ForwardingService;
use super::links::Link;
use super::prober::Prober;
use super::queue::{CommandBatch, OwnerQueue, Patience};
use crate::base::timeouts::SILENCE_LIMIT;
use crate::protocols::reads::gather;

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

    /// Calls `with` with the queue, unless the link is gone.
    fn with_queue<R>(&self, with: impl FnOnce(&mut OwnerQueue) -> R) -> Option<R> {
        let mut links = self.service.links.lock();
        links.all.iter_mut().find(|link| self.serves(link)).map(|link| with(&mut link.queue))
    }

    pub(super) async fn run(self) {
        let mut exchanges = FuturesUnordered::new();
        loop {
            gather(|| self.with_queue(|queue| queue.due_commands(Instant::now())).unwrap_or(0)).await;
            let now = Instant::now();
            let polled =
                self.with_queue(|queue| (queue.poll_batches(now), queue.patience, queue.poll_timeout(now)));
            let Some((batches, patience, wake_at)) = polled else { break };
            for batch in batches {
                exchanges.push(self.deliver(batch, patience, now));
            }
            tokio::select! {
                biased;
                Some(()) = exchanges.next() => {}
                () = self.wake.notified() => {}
                Some(()) = OptionFuture::from(wake_at.map(sleep_until)) => {}
            }
        }
        while exchanges.next().await.is_some() {}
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
