//! Answers the requests on a peer's [lanes](crate::lanes), and receives the replies that were too large for this
//! node's lanes.

use super::{Serving, abandon, reply_frame};
use crate::error::{FrameError, StreamError};
use crate::frame::Frame;
use crate::lanes::{LANE_BODY_BYTES_MAX, split_number};
use crate::peer::{Peer, REPLY_TOO_LARGE};
use crate::process::Process;
use crate::stats::{Reason, add};
use crate::stream::{FrameReceiver, FrameSender, StreamKind};
use bytes::Bytes;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::task::JoinSet;

/// Maximum number of lanes that one peer may have open.
pub(super) const LANES_MAX: usize = 16;
/// Interval between checks that a caller still waits for a large reply.
const CALLER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The reply to the request with this kind and number.
struct Answer {
    kind: u8,
    number: u64,
    reply: Option<Frame>,
}

/// The requests of a lane that have their own task, and the large replies that are being sent.
type Running = JoinSet<Option<Answer>>;

impl Serving {
    pub(super) async fn lane(&self, mut tx: FrameSender, mut rx: FrameReceiver) {
        let Ok(_place) = self.lanes.try_acquire() else {
            self.refuse(Reason::PeerOverflow, "it has too many streams of requests open");
            return abandon(tx, rx);
        };
        let mut running = Running::new();
        // However the lane ends, the peer opens another for its next request.
        let _ = self.answer_all(&mut tx, &mut rx, &mut running).await;
        abandon(tx, rx);
        // The node may already be acting on a started request.
        while running.join_next().await.is_some() {}
    }

    async fn answer_all(
        &self,
        tx: &mut FrameSender,
        rx: &mut FrameReceiver,
        running: &mut Running,
    ) -> Result<(), StreamError> {
        loop {
            let has_room = running.len() < self.shared.limits.streams_per_peer as usize;
            let answer = tokio::select! {
                biased;
                Some(ended) = running.join_next() => ended.ok().flatten(),
                frame = rx.recv(), if has_room => match frame? {
                    Some(frame) => self.start(frame, running).await?,
                    None => return Ok(()),
                },
            };
            let Some(Answer { kind, number, reply }) = answer else { continue };
            let reply = reply.unwrap_or(Frame { kind: REPLY_TOO_LARGE, body: Bytes::new() });
            if reply.body.len() <= LANE_BODY_BYTES_MAX {
                tx.send_numbered(reply.kind, number, reply.body).await?;
            } else {
                let peer = self.peer.clone();
                running.spawn(async move {
                    // If sending fails, the requester is gone or has stopped waiting.
                    let _ = send_large_reply(&peer, kind, number, reply).await;
                    None
                });
            }
        }
    }

    /// Starts a request. Returns its answer if it needed no task.
    async fn start(&self, frame: Frame, running: &mut Running) -> Result<Option<Answer>, StreamError> {
        let (number, Frame { kind, body }) = self.numbered(frame)?;
        let permit = self.reserve(body.len()).await?;
        add(&self.shared.counters.requests_in, 1);
        let mut request = self.handler.request(self.peer.info().clone(), kind, body);
        let answer = move |outcome| Some(Answer { kind, number, reply: reply_frame(outcome) });
        if self.handler.is_brief(kind)
            && let Poll::Ready(outcome) = request.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        {
            return Ok(answer(outcome));
        }
        let request = Process::current().adopt(request);
        running.spawn(async move {
            let _permit = permit;
            answer(request.await)
        });
        Ok(None)
    }

    /// Receives a reply on a stream of its own. Reads it only while a caller waits for it.
    pub(super) async fn large_reply(&self, rx: &mut FrameReceiver) -> Option<()> {
        let (number, Frame { kind, .. }) = self.numbered(self.read_frame(rx).await?).ok()?;
        let abandoned = async {
            while self.peer.lanes().awaits(kind, number) {
                tokio::time::sleep(CALLER_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = abandoned => {}
            reply = self.read_frame(rx) => self.peer.lanes().complete(kind, number, reply?),
        }
        Some(())
    }

    fn numbered(&self, frame: Frame) -> Result<(u64, Frame), FrameError> {
        split_number(frame)
            .inspect_err(|_| self.refuse(Reason::BadFrame, "a frame lacks its request's number"))
    }
}

async fn send_large_reply(peer: &Peer, kind: u8, number: u64, reply: Frame) -> Result<(), StreamError> {
    let (mut tx, _rx) = peer.open_stream(StreamKind::LargeReply).await?;
    tx.send_numbered(kind, number, Bytes::new()).await?;
    peer.bulk().reply(tx, reply).await
}
