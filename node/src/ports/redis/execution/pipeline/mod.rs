//! The requests of one connection, which are executed in batches. No batch ever waits for the network.
//!
//! A request that has to wait ends its batch. The connection's task writes the replies so far,
//! [awaits](Pipeline::wait) what the request needs, and continues with the next batch.

mod abandoned;
mod batch;
mod blocking;
#[cfg(feature = "scripts")]
mod busy;
mod forwarded;
mod gate;
mod jobs;
mod overdue;
mod owner;
mod primary;
mod receipts;
mod request;
mod reservations;
mod routed;
mod runs;
mod sentinel;
#[cfg(test)]
mod tests;
mod turns;
mod unconfirmed;
mod waits;
mod window;

use std::sync::Arc;

use bytes::BytesMut;

pub(crate) use self::waits::Waited;
use super::command_spans::CommandSpans;
use super::executor::Executor;
use super::fetched_keys::FetchedKeys;
use super::pending_request::PendingRequest;
use super::plan::Tried;
use crate::base::route::Route;
use crate::ports::redis::protocol::Reply;
use crate::ports::redis::server_state::{Client, ServerState};
use crate::protocols::forwarding::InboundBarrier;

/// The reason that a batch ended, which determines the next action of the connection's task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Batch {
    /// All completely received requests are answered: write the replies and read more.
    Drained,
    /// The replies have reached the batch size limit, or their receipt is due: write them and continue.
    Full,
    /// Write the replies, fetch the keys of the next request, and continue.
    LacksKeys,
    /// Write the replies, wait for the earlier writes of other nodes, and continue.
    LacksWrites(InboundBarrier),
    /// Write the replies, forward some of the next requests to owners of their keys, and continue.
    Forwarded,
    /// Confirm what the latest requests wrote, and continue.
    Unconfirmed,
    /// Write the replies, finish the latest one, and continue.
    Deferred,
    /// Write the replies, route the next requests to their primary, and continue.
    Routed,
    /// Write the replies, wait until the latest request is unblocked, and continue.
    Blocked,
    /// Write the replies, let those who have reserved the next request's keys go first, and continue.
    Reserved,
    /// Write the replies and close the connection.
    Closing,
}

/// The requests of one connection.
#[derive(Debug)]
pub(crate) struct Pipeline {
    pub(super) executor: Executor,
    /// The next request, if its keys have to be fetched first.
    pending: Option<Box<PendingRequest>>,
    /// The fetched keys of the current request and its followers.
    pub(super) fetched: FetchedKeys,
    window: window::Window,
    pub(super) tried: Option<Tried>,
    gate: gate::EnteredSlots,
    reservations: reservations::ReservationWait,
    /// Set if another node has forwarded the requests.
    for_peer: Option<Box<owner::PeerRequests>>,
    unconfirmed: Vec<unconfirmed::UnconfirmedReply>,
    /// The number of requests executed and not yet [counted](Self::take_requests).
    requests: u64,
    spans: CommandSpans,
    routing: routed::Routing,
    delays: abandoned::Delays,
    group_failure: Option<Box<overdue::GroupFailure>>,
    blocked: Option<Box<blocking::Blocked>>,
    /// The fingerprint of the latest blocking request, if it has found nothing.
    timed_out: Option<u64>,
    turns: turns::WaiterTurns,
    /// Whether the peers were asked for the scripts of the next request.
    pub(super) has_fetched_scripts: bool,
    /// Whether the latest batch deferred a kill to the peers.
    #[cfg(feature = "scripts")]
    is_killing: bool,
}

impl Pipeline {
    pub(crate) fn new(server: Arc<ServerState>, client: Arc<Client>) -> Self {
        Self {
            spans: CommandSpans::new(&server.engine),
            executor: Executor::new(server, client),
            pending: None,
            fetched: FetchedKeys::default(),
            window: window::Window::default(),
            tried: None,
            gate: gate::EnteredSlots::default(),
            reservations: reservations::ReservationWait::default(),
            for_peer: None,
            unconfirmed: Vec::new(),
            requests: 0,
            routing: routed::Routing::default(),
            delays: abandoned::Delays::default(),
            group_failure: None,
            blocked: None,
            timed_out: None,
            turns: turns::WaiterTurns::default(),
            has_fetched_scripts: false,
            #[cfg(feature = "scripts")]
            is_killing: false,
        }
    }

    /// Returns whether any request of this connection may be routed.
    #[inline]
    pub(super) fn may_route(&self, by_default: bool) -> bool {
        self.executor.session.route.map_or(by_default, |route| route != Route::Local)
            || self.routing.routed_for.is_some()
            || self.executor.transaction.is_watching()
    }

    /// Returns whether the requests come from a client of this node, and not from a peer.
    #[inline]
    fn has_client(&self) -> bool {
        self.routing.routed_for.is_none() && self.for_peer.is_none()
    }

    /// Removes the replies that the client has declined. Call it after the barrier, and before any pushes are written.
    #[inline]
    pub(crate) fn drop_unwanted_replies(&mut self, output: &mut BytesMut) {
        self.executor.session.drop_unwanted_replies(output);
    }

    /// Writes the pending messages and invalidations. All earlier reads have their replies by then, so no reply
    /// with an older value can follow its invalidation.
    pub(crate) fn write_pushes(&mut self, output: &mut BytesMut) {
        let session = &mut self.executor.session;
        session.write_pushes(&mut Reply::new(output, session.protocol));
    }

    /// Frees the memory that earlier requests have left behind.
    pub(crate) fn shrink(&mut self) {
        self.executor.stats.shrink();
        self.routing.held.shrink_to_fit();
        self.unconfirmed.shrink_to_fit();
        if !self.window.is_open() {
            self.window = window::Window::default();
        }
    }

    /// Ends the client's subscriptions.
    pub(crate) fn unsubscribe(&mut self) {
        self.executor.session.unsubscribe_all();
    }

    /// Counts bytes that the client sent.
    pub(crate) fn count_received(&mut self, bytes: usize) {
        self.executor.stats.received(bytes);
    }

    /// Adds this connection's counts and the `output_bytes` of the pending replies to the server's
    /// statistics.
    pub(crate) fn flush_stats(&mut self, output_bytes: usize) {
        let Executor { session, stats, .. } = &mut self.executor;
        stats.settle(&session.server, output_bytes);
        if session.deferred.is_none() {
            stats.answered(&session.server);
            self.spans.answered();
        }
    }

    /// Returns whether the client has not authenticated yet.
    pub(crate) fn is_unauthenticated(&self) -> bool {
        !self.executor.session.authenticated
    }

    /// Returns the number of requests executed since the last call.
    pub(crate) fn take_requests(&mut self) -> u64 {
        std::mem::take(&mut self.requests)
    }

    /// Sets the bytes of replies that the client has not read yet. Returns whether more of its requests may
    /// be executed.
    pub(crate) fn set_backlog(&mut self, bytes: usize) -> bool {
        self.executor.set_backlog(bytes)
    }
}
