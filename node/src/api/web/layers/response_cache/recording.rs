//! Sends a body to its client part by part, and stores a copy once it is complete.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::{FutureExt, stream};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::claim::Claim;
use crate::replica::store::invalidations::Basis;

/// How long concurrent requests wait for a body after its headers. A slower one is a stream, whose first parts they
/// should not miss.
const BODY_WAIT: Duration = Duration::from_millis(250);
/// The number of parts that are read ahead of the client.
const PARTS_AHEAD: usize = 64;

/// A response that is to be stored, and lacks only its body.
pub(super) struct PendingResponse {
    pub(super) claim: Claim,
    /// The encoded status and headers.
    pub(super) head: Vec<u8>,
    pub(super) basis: Basis,
    pub(super) until_ms: u64,
    /// The value of `Content-Length`.
    pub(super) declared_bytes: Option<u64>,
}

/// Returns a body that yields the same as `body`. It is stored if it ends in time and within `bytes_limit`.
pub(super) async fn record(mut draft: PendingResponse, body: Body, bytes_limit: usize) -> Body {
    let exact_bytes = body.size_hint().exact();
    let least_bytes = body.size_hint().lower();
    if least_bytes.max(draft.declared_bytes.unwrap_or(0)) > bytes_limit as u64 {
        draft.claim.mark_unshared().await;
        return body;
    }
    let (parts, received) = mpsc::channel(PARTS_AHEAD);
    let (rest, handed_over) = oneshot::channel();
    let copy = std::mem::take(&mut draft.head);
    let declared_bytes = draft.declared_bytes.or(exact_bytes);
    let mut recorder = Recorder { body, parts, head_bytes: copy.len(), copy, declared_bytes, bytes_limit };
    match recorder.read().now_or_never() {
        // Most bodies are in memory already, and need no task.
        Some(End::Complete) => return recorder.store(draft).await.into(),
        Some(end) => recorder.finish(end, draft, rest).await,
        None => drop(tokio::spawn(recorder.run(draft, rest))),
    }
    Body::new(Relay { parts: received, handed_over, rest: None, left_bytes: exact_bytes })
}

/// The reason why a [`Recorder`] has stopped reading.
enum End {
    Complete,
    /// The body is too long or too slow, or has trailers. Holds the frame that the client has yet to receive.
    Unstorable(Option<Frame<Bytes>>),
    Failed(axum::Error),
    /// The body is not as long as it declared.
    WrongLength,
    ClientLeft,
}

struct Recorder {
    body: Body,
    parts: mpsc::Sender<Bytes>,
    /// The encoded response so far, whose body begins at `head_bytes`.
    copy: Vec<u8>,
    head_bytes: usize,
    declared_bytes: Option<u64>,
    bytes_limit: usize,
}

impl Recorder {
    async fn run(mut self, mut draft: PendingResponse, rest: oneshot::Sender<Body>) {
        let deadline = draft.claim.deadline();
        let end = match timeout_at(deadline.min(Instant::now() + BODY_WAIT), self.read()).await {
            Ok(end) => end,
            Err(_) => {
                draft.claim.release_waiters();
                timeout_at(deadline, self.read()).await.unwrap_or(End::Unstorable(None))
            }
        };
        self.finish(end, draft, rest).await;
    }

    /// Copies parts and passes them on. Cancelling it loses nothing.
    async fn read(&mut self) -> End {
        loop {
            let body_bytes = self.copy.len() - self.head_bytes;
            // A server drops a body as soon as it has sent the declared length.
            let is_whole = self.declared_bytes == Some(body_bytes as u64);
            let dropped = if is_whole { End::Complete } else { End::ClientLeft };
            let Ok(room) = self.parts.reserve().await else { return dropped };
            let frame = tokio::select! {
                biased;
                frame = self.body.frame() => frame,
                () = self.parts.closed() => return dropped,
            };
            match frame.map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(data))) if body_bytes + data.len() <= self.bytes_limit => {
                    self.copy.extend_from_slice(&data);
                    room.send(data);
                }
                Some(Ok(Ok(data))) => return End::Unstorable(Some(Frame::data(data))),
                Some(Ok(Err(trailers))) => return End::Unstorable(Some(trailers)),
                Some(Err(error)) => return End::Failed(error),
                None if is_whole || self.declared_bytes.is_none() => return End::Complete,
                None => return End::WrongLength,
            }
        }
    }

    /// Ends the claim, and hands what is left of the body to the client.
    async fn finish(self, end: End, mut draft: PendingResponse, rest: oneshot::Sender<Body>) {
        // The receiver is gone if the client has left.
        match end {
            End::Complete => {
                // The client sees the end only afterwards, so that its next request is a hit.
                self.store(draft).await;
                let _ = rest.send(Body::empty());
            }
            End::Unstorable(frame) => {
                let frames =
                    futures_util::StreamExt::chain(stream::iter(frame.map(Ok)), BodyStream::new(self.body));
                let _ = rest.send(Body::new(StreamBody::new(frames)));
                drop(self.parts);
                draft.claim.mark_unshared().await;
            }
            End::Failed(error) => {
                let _ = rest.send(Body::from_stream(stream::iter([Err::<Bytes, _>(error)])));
                draft.claim.release_waiters();
            }
            End::WrongLength => {
                let _ = rest.send(Body::empty());
                draft.claim.release_waiters();
            }
            End::ClientLeft => {}
        }
    }

    /// Stores the copy, and returns its body.
    async fn store(self, PendingResponse { claim, basis, until_ms, .. }: PendingResponse) -> Bytes {
        // Spare capacity would not count towards the memory limit.
        let response = Bytes::from(self.copy.into_boxed_slice());
        claim.store(response.clone(), basis, until_ms).await;
        response.slice(self.head_bytes..)
    }
}

/// The client's body: the parts that the [`Recorder`] has read, and then whatever it hands over.
struct Relay {
    parts: mpsc::Receiver<Bytes>,
    handed_over: oneshot::Receiver<Body>,
    rest: Option<Body>,
    left_bytes: Option<u64>,
}

impl http_body::Body for Relay {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = loop {
            if let Some(rest) = &mut self.rest {
                break ready!(Pin::new(rest).poll_frame(cx));
            }
            if let Some(data) = ready!(self.parts.poll_recv(cx)) {
                break Some(Ok(Frame::data(data)));
            }
            // If the handler's stream has panicked, the client must not take the body for complete.
            let broken = |error| Body::from_stream(stream::iter([Err::<Bytes, _>(error)]));
            self.rest = Some(ready!(self.handed_over.poll_unpin(cx)).unwrap_or_else(broken));
        };
        let sent = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()).map_or(0, Bytes::len);
        self.left_bytes = self.left_bytes.map(|left| left.saturating_sub(sent as u64));
        Poll::Ready(frame)
    }

    fn size_hint(&self) -> SizeHint {
        self.left_bytes.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
