//! Sends one batch to an owner, and records what it has updated.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join;
use rumour_crdt::{Hlc, Stamp};
use rumour_transport::Peer;
use tokio::time::{Instant, sleep};

use super::links::{Affinity, Link};
use super::prober::{Prober, QUIET_LIMIT};
use super::queue::{BatchResult, CommandBatch};
use super::{Execute, Executed, ForwardingService, INLINE_BYTES_LIMIT, Payload, SlotVisit};
use crate::base::timeouts::{REPLY_TIMEOUT, SILENCE_LIMIT};
use crate::base::traces::SpanKind;
use crate::protocols::peers::send_queue::Patience;
use crate::protocols::peers::{PeerError, Rpc};

/// An owner that owes a reply is probed once it has been late for this long.
const PROBE_DELAY: Duration = Duration::from_millis(10);

impl ForwardingService {
    /// Sends a batch that may take long. It bypasses the queue, where it would make its owner appear late.
    pub(super) fn send_alone(self: &Arc<Self>, link: &Link, mut batch: CommandBatch) {
        let service = self.clone();
        let prober = link.prober.clone();
        let patience = link.queue.patience;
        let unqueued = link.unqueued.clone();
        self.peers.spawn(async move {
            if let Ok((result, written)) = service.exchange(&prober, patience, &mut batch).await {
                service.complete(&prober.peer, batch, result, written).await;
            }
            drop(unqueued);
        });
    }

    /// Returns the result of a batch, and a time of the owner that covers its writes.
    pub(super) async fn exchange(
        self: &Arc<Self>,
        prober: &Arc<Prober>,
        patience: Patience,
        batch: &mut CommandBatch,
    ) -> Result<(BatchResult, Hlc), PeerError> {
        let peer = &prober.peer;
        let commands = std::mem::take(&mut batch.commands).freeze();
        let commands = prober.unless_silent(self.upload(commands, peer)).await?;

        // Only short commands have a usual delay.
        let quiet = PROBE_DELAY + if batch.work.is_short() { patience.late } else { 3 * peer.rtt() };
        let probe = if batch.is_cautious {
            prober.responds(quiet, quiet)
        } else {
            prober.responds(QUIET_LIMIT, patience.silent)
        };
        if batch.has_updates && !probe.await {
            return Err(PeerError::Timeout);
        }
        // The owner would return invalidated data otherwise.
        let has_invalidations = tokio::select! {
            biased;
            has_all = self.invalidation.bring_up_to_date(peer, Instant::now() + REPLY_TIMEOUT) => has_all,
            () = prober.await_silence(quiet, patience.silent) => false,
        };
        if !has_invalidations {
            return Err(PeerError::Timeout);
        }

        // An update that is reported as lost must be too old to begin.
        let timeouts = &self.replica.clock.timeouts;
        let at_least = if batch.has_updates { timeouts.update_timeout } else { REPLY_TIMEOUT };
        let at_most = if batch.work.is_short() { at_least } else { timeouts.routed_timeout };
        batch.is_sent = true;
        let reply = tokio::select! {
            biased;
            reply = self.send(peer, batch, commands, at_most) => reply,
            _ = join(prober.await_silence(quiet, SILENCE_LIMIT), sleep(at_least)) => Err(PeerError::Timeout),
        };
        let Executed { clock, written, has_redis, outcomes, replies } = reply.inspect_err(|error| {
            batch.is_sent = !error.has_not_run();
            tracing::debug!(peer = %peer.node(), %error, "an owner did not answer forwarded commands");
        })?;

        prober.handle_reply();
        if !has_redis && let Some(link) = self.links.lock().to(peer.info().incarnation) {
            link.has_redis = false;
        }
        // The client's next write must get a later timestamp than the data that it has read or changed.
        self.replica.follow(clock, Stamp::ZERO);
        batch.result.is_arriving.store(true, Relaxed);
        let replies = prober.unless_silent(self.unpack(replies, peer)).await?;
        let result = BatchResult::of((outcomes, replies), batch.count);
        Ok((result.ok_or(PeerError::Protocol("the reply does not match the request"))?, written))
    }

    async fn send(
        self: &Arc<Self>,
        peer: &Peer,
        batch: &mut CommandBatch,
        commands: Payload,
        patience: Duration,
    ) -> Result<Executed, PeerError> {
        let replica = &self.replica;
        let followed = std::mem::take(&mut batch.followed);
        let tracer = replica.tracer.as_ref().filter(|_| !followed.is_empty());
        let spans = tracer
            .map(|it| it.message(Execute::SPAN, SpanKind::Client, peer.node(), it.reading(followed.iter())));
        let spans = spans.unwrap_or_default();
        let mut room = INLINE_BYTES_LIMIT;
        let request = Execute {
            clock: replica.clock.send_time(),
            flushed: replica.store.flushed(),
            has_updates: batch.has_updates,
            work: batch.work.clone(),
            followed,
            parents: spans.contexts().unwrap_or_default(),
            commands: self.pack(commands, &mut room),
        };
        let reply = request.send(peer, patience).await;
        spans.end(reply.as_ref().err().map(ToString::to_string).as_deref());
        reply
    }

    /// Records the owner of the updated slots, and only then lets other executors have them.
    pub(super) async fn complete(
        &self,
        owner: &Peer,
        mut batch: CommandBatch,
        result: BatchResult,
        written: Hlc,
    ) {
        if batch.has_updates && written > Hlc::ZERO {
            let now = Instant::now();
            let held = self.note_updates(
                &batch,
                Affinity { incarnation: owner.info().incarnation, written, answered_at: now },
            );
            // Commands on the slots that this node holds may run here next, without asking anyone.
            if !held.is_empty() {
                let updated = self.links.lock().updated_elsewhere(held, self.replica.incarnation, now);
                Box::pin(self.await_updates(self.replica.incarnation, &updated, now + REPLY_TIMEOUT)).await;
            }
        }
        batch.resolve(result);
    }

    /// Returns those of the updated slots that this node holds too.
    fn note_updates(&self, batch: &CommandBatch, affinity: Affinity) -> Vec<u16> {
        let slots = || batch.visits.iter().flat_map(SlotVisit::slots);
        let mut links = self.links.lock();
        slots().for_each(|slot| links.set_affinity(slot, affinity));
        links.updates += 1;
        let updates = links.updates;
        links.to(affinity.incarnation).into_iter().for_each(|link| link.last_updates = updates);
        slots().filter(|slot| !self.replica.store.slots.is_foreign_slot(*slot)).collect()
    }
}
