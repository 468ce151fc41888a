//! Serves one connection, passing everything that the peer sends to the node until the connection closes.

mod credit;
mod lane;

pub(crate) use credit::StreamCredit;

use crate::codec;
use crate::error::{FrameError, RequestRefused, StreamError};
use crate::frame::{Frame, MAX_BODY_BYTES};
use crate::handler::Handler;
use crate::hello::plain;
use crate::peer::{MAX_GOSSIP_BYTES, Peer, REPLY_OK, REPLY_REFUSED, gossip_body};
use crate::process::Process;
use crate::shared::Shared;
use crate::stats::{Reason, add};
use crate::stream::{FrameReceiver, FrameSender, OVERFLOW, StreamKind, UNREADABLE};
use bytes::Bytes;
use quinn::{RecvStream, SendStream, VarInt};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Serves `peer` until its connection closes, then removes it from the peer table.
pub(crate) async fn serve(shared: Arc<Shared>, peer: Peer, handler: Arc<dyn Handler>) {
    let serving = Arc::new(Serving {
        request_units: Arc::new(Semaphore::new(units(shared.limits.request_bytes_per_peer))),
        channels: Arc::new(Semaphore::new(shared.limits.channels_per_peer)),
        lanes: Semaphore::new(lane::LANES_MAX),
        shared,
        peer,
        handler,
    });
    let mut messages = JoinSet::new();
    let mut requests = JoinSet::new();
    tokio::join!(
        serving.datagrams(),
        serving.unidirectional(&mut messages),
        serving.bidirectional(&mut requests)
    );
    let reason = match serving.peer.connection().close_reason() {
        Some(error) => plain(&error.to_string()),
        None => "closed".to_owned(),
    };
    serving.shared.links.drop_link(&serving.peer, reason, &*serving.handler);
    // The node may already be acting on a started request, so let requests finish after the connection
    // closes.
    while requests.join_next().await.is_some() {}
}

struct Serving {
    shared: Arc<Shared>,
    peer: Peer,
    handler: Arc<dyn Handler>,
    request_units: Arc<Semaphore>,
    channels: Arc<Semaphore>,
    lanes: Semaphore,
}

/// Bytes per semaphore permit. Permits are not single bytes because a semaphore acquires 32-bit amounts.
const UNIT_BYTES: usize = 1024;

fn units(bytes: usize) -> usize {
    bytes.div_ceil(UNIT_BYTES)
}

impl Serving {
    async fn datagrams(&self) {
        while let Ok(datagram) = self.peer.connection().read_datagram().await {
            match gossip_body(datagram) {
                Ok(body) => {
                    add(&self.shared.counters.gossip_in, 1);
                    self.handler.gossip(self.peer.info().clone(), body);
                }
                Err(error) => self.refuse(Reason::BadFrame, &error.to_string()),
            }
            // Yield so that a constant flow of datagrams cannot starve the streams, which the same task
            // serves.
            tokio::task::consume_budget().await;
        }
    }

    async fn unidirectional(self: &Arc<Self>, messages: &mut JoinSet<()>) {
        loop {
            tokio::select! {
                biased;
                Some(_) = messages.join_next() => {}
                opened = self.peer.connection().accept_uni() => {
                    let Ok(stream) = opened else { return };
                    messages.spawn(self.clone().message(stream));
                }
            }
        }
    }

    async fn bidirectional(self: &Arc<Self>, requests: &mut JoinSet<()>) {
        let mut credit = StreamCredit::new(self.shared.limits.streams_per_peer, Instant::now());
        loop {
            tokio::select! {
                biased;
                Some(_) = requests.join_next() => {}
                opened = self.peer.connection().accept_bi() => {
                    let Ok((tx, rx)) = opened else { return };
                    self.adjust_credit(&mut credit, requests.len());
                    requests.spawn(Process::current().adopt(Box::pin(self.clone().stream(tx, rx))));
                }
            }
        }
    }

    fn adjust_credit(&self, credit: &mut StreamCredit, requests: usize) {
        // A channel outlives the task that has accepted it.
        let channels = self.shared.limits.channels_per_peer - self.channels.available_permits();
        if let Some(streams) = credit.handle_stream(requests + channels, self.peer.rtt(), Instant::now()) {
            self.peer.connection().set_max_concurrent_bi_streams(VarInt::from_u32(streams));
        }
    }

    /// Reads one gossip message from its dedicated stream.
    async fn message(self: Arc<Self>, stream: RecvStream) {
        let mut rx = self.receiver(stream, MAX_GOSSIP_BYTES);
        let frame = match self.in_time(rx.mark()).await {
            Some(Ok(mark)) if mark == StreamKind::Gossip as u8 => self.read_frame(&mut rx).await,
            Some(Ok(mark)) => self.unknown_kind(mark).ok(),
            Some(Err(_)) | None => None,
        };
        match frame {
            Some(frame) => {
                add(&self.shared.counters.gossip_in, 1);
                self.handler.gossip(self.peer.info().clone(), frame.body);
            }
            None => rx.stop(UNREADABLE),
        }
    }

    /// Serves a stream that the peer has opened.
    async fn stream(self: Arc<Self>, tx: SendStream, rx: RecvStream) {
        let tx = FrameSender::new(tx);
        let mut rx = self.receiver(rx, MAX_BODY_BYTES);
        match self.in_time(rx.mark()).await {
            Some(Ok(mark)) if mark == StreamKind::Request as u8 => self.request(tx, rx).await,
            Some(Ok(mark)) if mark == StreamKind::Channel as u8 => self.channel(tx, rx),
            Some(Ok(mark)) if mark == StreamKind::Lane as u8 => self.lane(tx, rx).await,
            // The request's own timeout reports a reply that does not arrive.
            Some(Ok(mark)) if mark == StreamKind::LargeReply as u8 => {
                self.large_reply(&mut rx).await;
            }
            Some(Ok(mark)) => {
                let _ = self.unknown_kind::<()>(mark);
                abandon(tx, rx);
            }
            Some(Err(_)) | None => abandon(tx, rx),
        }
    }

    async fn request(&self, tx: FrameSender, mut rx: FrameReceiver) {
        let Some((frame, permit)) = self.read_request(&mut rx).await else {
            return abandon(tx, rx);
        };
        add(&self.shared.counters.requests_in, 1);
        let outcome = self.handler.request(self.peer.info().clone(), frame.kind, frame.body).await;
        // Otherwise two nodes could each queue replies behind requests that wait for the other's memory.
        drop(permit);
        let Some(reply) = reply_frame(outcome) else { return tx.abandon(UNREADABLE) };
        // If sending failed, the requester is gone and there is nobody to notify.
        let _ = self.peer.bulk().reply(tx, reply).await;
    }

    /// Reads a request's single frame once the peer's memory budget allows it. The whole amount is reserved
    /// before the body is read, so that waiting requests cannot block each other with partial reservations.
    async fn read_request(&self, rx: &mut FrameReceiver) -> Option<(Frame, OwnedSemaphorePermit)> {
        let admission = async {
            let bytes = rx.announced_bytes().await?.ok_or_else(|| self.missing())?;
            self.reserve(bytes).await
        };
        let permit = self.in_time(admission).await?.ok()?;
        Some((self.read_frame(rx).await?, permit))
    }

    /// Reads a frame for as long as it makes progress.
    async fn read_frame(&self, rx: &mut FrameReceiver) -> Option<Frame> {
        let frame = self.peer.bulk().receive(rx, Some(self.shared.limits.read_timeout)).await?.ok()?;
        frame.ok_or_else(|| self.missing()).ok()
    }

    /// Waits until the peer's memory budget has room for a request of this size.
    async fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, StreamError> {
        let wanted = u32::try_from(units(bytes)).unwrap_or(u32::MAX);
        let permit = self.request_units.clone().acquire_many_owned(wanted).await;
        permit.map_err(|_| StreamError::Closed("the transport is closing".to_owned()))
    }

    fn channel(&self, tx: FrameSender, mut rx: FrameReceiver) {
        let Ok(place) = self.channels.clone().try_acquire_owned() else {
            self.refuse(Reason::PeerOverflow, "it has too many channels open");
            tx.abandon(OVERFLOW);
            rx.stop(OVERFLOW);
            return;
        };
        rx.keep(place);
        self.handler.channel(self.peer.info().clone(), tx, rx);
    }

    fn receiver(&self, stream: RecvStream, body_bytes_max: usize) -> FrameReceiver {
        FrameReceiver::new(
            stream,
            body_bytes_max,
            Some(self.shared.counters.clone()),
            self.peer.remote_addr(),
        )
        .watched(&self.peer.bulk().activity)
    }

    async fn in_time<T>(&self, reading: impl Future<Output = T>) -> Option<T> {
        tokio::time::timeout(self.shared.limits.read_timeout, reading).await.ok()
    }

    /// Counts and returns the error for a stream that finished cleanly without its message.
    fn missing(&self) -> StreamError {
        self.refuse(Reason::BadFrame, "its stream ended before the message");
        FrameError::Truncated.into()
    }

    fn unknown_kind<T>(&self, mark: u8) -> Result<T, StreamError> {
        let error = FrameError::StreamKind(mark);
        self.refuse(Reason::BadFrame, &error.to_string());
        Err(error.into())
    }

    fn refuse(&self, reason: Reason, why: &str) {
        self.shared.counters.refuse(reason, self.peer.remote_addr(), why);
    }
}

/// Returns the frame that carries a handler's outcome, or `None` if it is too large.
fn reply_frame(outcome: Result<Bytes, RequestRefused>) -> Option<Frame> {
    match outcome {
        Ok(body) if body.len() <= MAX_BODY_BYTES => Some(Frame { kind: REPLY_OK, body }),
        Ok(body) => {
            tracing::error!(bytes = body.len(), "a reply exceeds the frame size limit and was not sent");
            None
        }
        Err(RequestRefused { code, text }) => {
            let body = codec::encode(&RequestRefused { code, text: plain(&text) }).ok()?;
            Some(Frame { kind: REPLY_REFUSED, body })
        }
    }
}

fn abandon(tx: FrameSender, rx: FrameReceiver) {
    tx.abandon(UNREADABLE);
    rx.stop(UNREADABLE);
}
