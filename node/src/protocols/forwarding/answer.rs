//! The owner's side of a forwarded request, apart from the commands themselves.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use rumour_crdt::Hlc;
use rumour_transport::{PeerInfo, RequestRefused};
use tokio::time::Instant;

use super::{Execute, Executed, ForwardingService, INLINE_BYTES_LIMIT, Outcomes, Payload, Work, lag_limit};
use crate::base::traces::SpanKind;
use crate::protocols::peers::{Rpc, unavailable};

impl ForwardingService {
    /// Answers a request by passing its commands to `execute`.
    pub(crate) async fn answer<F: Future<Output = Outcomes>>(
        self: &Arc<Self>,
        from: &PeerInfo,
        Execute { clock, flushed, has_updates, work, followed, parents, commands }: Execute,
        execute: impl FnOnce(Work, Bytes) -> F,
    ) -> Result<Executed, RequestRefused> {
        let replica = &self.replica;
        let sender = self.peers.sender(from).map_err(unavailable)?;
        let commands = self.unpack(commands, &sender).await.map_err(unavailable)?;
        replica.follow(clock, flushed);
        let keys = || followed.iter().map(|key| &key[..]);
        if !followed.is_empty() {
            replica.subscriptions.lock().track(from.incarnation, keys());
        }

        let tracer = replica.tracer.as_ref();
        let spans = tracer.map(|tracer| tracer.message(Execute::SPAN, SpanKind::Server, &from.node, parents));
        let spans = spans.unwrap_or_default();
        let traced = tracer.zip(spans.contexts());
        let operation = traced
            .map(|(tracer, mut parents)| tracer.operation("execute", has_updates, parents.pop(), keys()));
        let is_short = work.is_short();
        if !is_short {
            // The request gets its own task, so that it does not delay the others of its stream.
            tokio::task::yield_now().await;
        }
        let last_invalidation = replica.store.invalidations().last();
        let ((outcomes, replies), written) = self.with_time_of_writes(execute(work, commands)).await;
        if has_updates && replica.store.invalidations().last() > last_invalidation {
            // The updates may have invalidated dependent values, which their client must not read any more.
            let deadline = Instant::now() + lag_limit(&sender);
            Box::pin(self.invalidation.bring_up_to_date(&sender, deadline)).await;
        }
        drop(operation);
        spans.end(None);

        let mut room = INLINE_BYTES_LIMIT;
        // Short reads have short replies, and each client repeats its own if their batch is late.
        let replies = if is_short && !has_updates {
            self.pack(Payload::Inline(replies), &mut room)
        } else {
            self.pack_replies(replies, &mut room)
        };
        Ok(Executed {
            clock: replica.clock.send_time(),
            written,
            has_redis: cfg!(feature = "redis"),
            outcomes,
            replies,
        })
    }

    /// Awaits `work`. Also returns a time that covers its writes, or zero if there were none. That time precedes any
    /// wait for acknowledgements, so that the frames with those writes reach it.
    pub(crate) async fn with_time_of_writes<R>(&self, work: impl Future<Output = R>) -> (R, Hlc) {
        let clock = &self.replica.clock;
        let mut written = Hlc::ZERO;
        let mut work = pin!(work);
        poll_fn(|context| {
            let minted = clock.minted();
            let poll = work.as_mut().poll(context);
            if clock.minted() != minted {
                written = clock.latest();
            }
            poll.map(|result| (result, written))
        })
        .await
    }
}
