//! The wait between two batches, which all kinds of connection share.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::FutureExt;
use tokio::time::Instant;

use super::{Batch, Pipeline};
use crate::ports::redis::protocol::Reply;
use crate::ports::redis::server_state::Client;

/// A longer wait for a slot counts as a handover: the node that has the slot's earlier writes is not answering.
const SLOT_WAIT_LIMIT: Duration = Duration::from_secs(1);

/// The end of a [wait](Pipeline::wait).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Waited {
    /// The next batch may begin.
    Ready,
    /// The server has disconnected the client.
    Closed,
    /// The client has left. The pipeline must be dropped, or it would pop an element that nobody receives.
    ClientLeft,
}

impl Pipeline {
    /// Awaits what `batch` needs before the next one can begin. A blocked request also stops waiting when there
    /// are [pushes](Self::write_pushes), which the caller must write before it waits again.
    ///
    /// `has_left` returns a future that completes once the client has left. That future may be slow to notice a
    /// later departure, so a new one is polled before each further attempt to pop an element, or to
    /// execute a request after a handover.
    pub(crate) async fn wait<F: Future<Output = ()>>(
        &mut self,
        batch: Batch,
        output: &mut BytesMut,
        has_left: impl Fn() -> F,
    ) -> Waited {
        // The futures are boxed, or they would enlarge the task of every connection.
        match batch {
            Batch::Drained | Batch::Full | Batch::Closing => {}
            Batch::LacksKeys => Box::pin(self.fetch()).await,
            Batch::LacksWrites(barrier) => {
                let session = &mut self.executor.session;
                Box::pin(session.engine.forwarding().pass_inbound_barrier(barrier)).await;
                session.passed_barrier = Some(barrier);
                if self.is_blocked() && has_left().now_or_never().is_some() {
                    return Waited::ClientLeft;
                }
            }
            Batch::Forwarded if self.routing.held.is_empty() => Box::pin(self.forward()).await,
            Batch::Forwarded => Box::pin(self.forward_held(output)).await,
            Batch::Unconfirmed => Box::pin(self.confirm(output)).await,
            Batch::Routed | Batch::Reserved => {
                let is_gone = || has_left().now_or_never().is_some();
                match batch {
                    Batch::Routed => Box::pin(self.route(output, is_gone)).await,
                    _ => Box::pin(self.await_reserved_keys(output)).await,
                }
                // The client may have left while its pop was held.
                if self.is_blocked() && is_gone() {
                    return Waited::ClientLeft;
                }
                self.close_if_abandoned(is_gone);
            }
            Batch::Blocked => return Box::pin(self.wait_blocked(output, has_left)).await,
            // A client may have closed its sending side and still read replies.
            Batch::Deferred if !self.may_block() => Box::pin(self.finish_deferred(output)).await,
            Batch::Deferred => {
                let client = Arc::clone(&self.executor.session.client);
                return Box::pin(while_connected(&client, self.finish_deferred(output), has_left())).await;
            }
        }
        Waited::Ready
    }

    async fn wait_blocked<F: Future<Output = ()>>(
        &mut self,
        output: &mut BytesMut,
        has_left: impl Fn() -> F,
    ) -> Waited {
        let client = Arc::clone(&self.executor.session.client);
        let woken = async {
            tokio::select! {
                biased;
                () = self.unblock(output) => {}
                () = client.inbox.news() => {}
            }
        };
        // A future that is passed by value would be stored twice.
        let waited = while_connected(&client, pin!(woken), pin!(has_left())).await;
        match waited {
            // An element that is popped for a client that has left would be lost.
            Waited::Ready if self.has_waited() && has_left().now_or_never().is_some() => Waited::ClientLeft,
            waited => waited,
        }
    }

    async fn await_reserved_keys(&mut self, output: &mut BytesMut) {
        if self.reservations.await_release().await {
            return;
        }
        let began = Instant::now();
        if self.await_slots().await {
            if began.elapsed() >= SLOT_WAIT_LIMIT {
                self.delays.has_awaited_handover = true;
            }
            return;
        }
        let limit = self.hold_limit();
        self.turns.await_release(limit).await;
        if self.turns.is_overdue() {
            self.time_out_held_attempt(output);
        }
    }

    /// Fetches the keys that the next request needs from their owners.
    async fn fetch(&mut self) {
        if self.gate.is_needed {
            Box::pin(self.enter_pending_slots()).await;
        }
        if self.executor.session.has_waited_in_vain {
            Box::pin(self.check_recovery()).await;
        }
        if let Some(pending) = &mut self.pending {
            let session = &mut self.executor.session;
            session.begin_fetch();
            // The holder of a turn may be waiting for the slots that this pipeline has entered.
            session.engine.set_holds_turn(self.window.is_open() || !self.gate.visit.is_empty());
            let began = Instant::now();
            pending.fetch(&session.engine, session.has_waited_in_vain).await;
            session.engine.set_holds_turn(false);
            if pending.fetched.has_errors() || pending.fetched.is_in_doubt() {
                self.note_failed_wait(began);
            }
        }
    }

    /// Returns whether the latest request may wait without a limit, as `WAIT` does.
    fn may_block(&self) -> bool {
        self.executor.session.deferred.as_ref().is_some_and(|deferred| deferred.may_block)
    }

    /// Completes the deferred work of the latest request and writes its reply.
    async fn finish_deferred(&mut self, output: &mut BytesMut) {
        let Some(deferred) = self.executor.session.deferred.take() else { return };
        let start = output.len();
        let mut reply = Reply::new(output, self.executor.session.protocol);
        let finished = match self.group_refusal() {
            Some(error) if deferred.needs_lock_group => Err(error),
            _ => {
                let began = Instant::now();
                let finished = deferred.finish(&mut self.executor.session, &mut reply).await;
                self.note_group_result(&finished, began);
                finished
            }
        };
        self.executor.stats.error(reply.complete(|_| finished).as_deref());
        self.note_unconfirmed(None, start..output.len());
    }
}

/// Awaits `work` that has no time limit, unless the connection ends first.
async fn while_connected(
    client: &Client,
    work: impl Future<Output = ()>,
    left: impl Future<Output = ()>,
) -> Waited {
    tokio::select! {
        biased;
        () = client.closed.cancelled() => Waited::Closed,
        () = work => Waited::Ready,
        () = left => Waited::ClientLeft,
    }
}
