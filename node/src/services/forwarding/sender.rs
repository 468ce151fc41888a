//! The task that sends the batches of one link. It never sends a batch twice.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use rumour_crdt::{Hlc, Stamp};
use rumour_transport::Peer;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::links::Link;
use super::queue::{BatchResult, CommandBatch, OwnerQueue};
use super::{Forward, ForwardUpdates, ForwardingService};
use crate::peers::{PeerError, Probe, Rpc};
use crate::services::reads::{ANSWER_TIMEOUT, gather};

/// The pause before each probe of an owner that has failed.
const PROBE_PAUSE: Duration = Duration::from_secs(1);

/// The sending side of a link. Dropping it removes the link, which gives the unsent batches back to their clients.
pub(super) struct LinkSender {
    pub(super) service: Arc<ForwardingService>,
    pub(super) peer: Peer,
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
            let polled = self.with_queue(|queue| {
                let probe = queue.is_idle(now).then_some(queue.patience.silent);
                (queue.poll_batches(now), probe, queue.poll_timeout(now))
            });
            let Some((batches, probe, wake_at)) = polled else { break };
            for batch in batches {
                exchanges.push(self.deliver(batch, probe, now));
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
    async fn deliver(&self, mut batch: CommandBatch, probe: Option<Duration>, taken_at: Instant) {
        let result = self.exchange(&mut batch, probe).await;
        let owner = self.peer.node();
        let now = Instant::now();
        let paces = &self.service.reads.paces;
        match &result {
            Ok(_) => paces.lock().answered(owner, now - batch.opened_at),
            Err(_) => paces.lock().missed(owner, now),
        }
        self.with_queue(|queue| queue.handle_end(taken_at, result.is_ok(), now));
        match result {
            Ok(result) => return batch.resolve(result),
            Err(error) => {
                tracing::debug!(peer = %owner, %error, "an owner did not answer forwarded commands");
            }
        }
        drop(batch);
        while self.peer.is_open() {
            sleep(PROBE_PAUSE).await;
            if Probe.send(&self.peer, ANSWER_TIMEOUT).await.is_ok() {
                self.with_queue(OwnerQueue::resume);
                return;
            }
        }
    }

    /// If `probe` is set, the owner must answer a probe within that time before it is sent updates.
    async fn exchange(
        &self,
        batch: &mut CommandBatch,
        probe: Option<Duration>,
    ) -> Result<BatchResult, PeerError> {
        let replica = &self.service.replica;
        let peer = &self.peer;
        if let Some(patience) = probe.filter(|_| batch.has_updates) {
            Probe.send(peer, patience).await?;
        }
        self.service.prepare_to_forward(peer, Instant::now() + ANSWER_TIMEOUT).await?;
        let clock = replica.clock.send_time();
        let flushed = replica.store.flushed();
        let commands = std::mem::take(&mut batch.commands).freeze();
        let request = Forward { clock, flushed, resp3: batch.resp3, commands };
        batch.is_sent = true;
        let reply = if batch.has_updates {
            ForwardUpdates(request).send(peer, replica.clock.timeouts.update_timeout).await
        } else {
            request.send(peer, ANSWER_TIMEOUT).await.map(|reply| (reply, Hlc::ZERO))
        };
        batch.is_sent = !matches!(&reply, Err(PeerError::Request(error)) if !error.may_have_run());
        let (reply, written) = reply?;
        // The client's next write must get a later timestamp than the data that it has read or changed.
        replica.follow(reply.clock, Stamp::ZERO);
        BatchResult::of(reply, written, batch.count)
            .ok_or(PeerError::Protocol("the reply does not match the request"))
    }
}

impl Drop for LinkSender {
    fn drop(&mut self) {
        self.service.links.lock().all.retain(|link| !self.serves(link));
    }
}
