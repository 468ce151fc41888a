//! The requesting side of *lanes*: long-lived streams that each carry all small requests of one kind to one peer.
//!
//! A stream of its own costs a request more than most handlers do. On a lane, each frame starts with the number
//! of its request, so replies may come in any order. Large messages would delay the others, and get their own
//! streams.

use crate::error::{FrameError, RequestError, StreamError};
use crate::frame::Frame;
use crate::peer::{Peer, outcome_of};
use crate::stream::{FrameReceiver, FrameSender, StreamKind};
use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// Maximum size of a request or a reply on a lane.
pub(crate) const LANE_BODY_BYTES_MAX: usize = 64 << 10;

type Outcome = Result<Bytes, RequestError>;

/// The open lanes to one peer, and the requests that wait for a reply. A request is listed only while its caller
/// waits.
#[derive(Default)]
pub(crate) struct Lanes(Mutex<State>);

#[derive(Default)]
struct State {
    last_number: u64,
    by_kind: BTreeMap<u8, Lane>,
}

#[derive(Default)]
struct Lane {
    wake: Arc<Notify>,
    unsent: BTreeMap<u64, Bytes>,
    waiting: BTreeMap<u64, oneshot::Sender<Outcome>>,
}

/// Withdraws a request when its caller stops waiting.
struct Listed<'a> {
    lanes: &'a Lanes,
    kind: u8,
    number: u64,
}

/// Closes a lane and fails its requests when its task ends or is aborted. The next request opens a new lane.
struct OpenLane {
    peer: Peer,
    kind: u8,
    wake: Arc<Notify>,
    reason: String,
}

/// Splits a frame of a lane into the number of its request and the message.
pub(crate) fn split_number(mut frame: Frame) -> Result<(u64, Frame), FrameError> {
    let number = frame.body.try_get_u64().map_err(|_| FrameError::Truncated)?;
    Ok((number, frame))
}

impl Lanes {
    /// Sends a request on the lane of its kind, and waits at most `timeout` for the reply.
    pub(crate) async fn request(&self, peer: &Peer, kind: u8, body: Bytes, timeout: Duration) -> Outcome {
        let (reply, replied) = oneshot::channel();
        let (number, opened) = {
            let mut state = self.0.lock();
            state.last_number += 1;
            let number = state.last_number;
            let is_new = !state.by_kind.contains_key(&kind);
            let lane = state.by_kind.entry(kind).or_default();
            lane.unsent.insert(number, body);
            lane.waiting.insert(number, reply);
            lane.wake.notify_one();
            (number, is_new.then(|| lane.wake.clone()))
        };
        let listed = Listed { lanes: self, kind, number };
        if let Some(wake) = opened {
            let reason = "the transport has stopped".to_owned();
            peer.spawn(OpenLane { peer: peer.clone(), kind, wake, reason }.run());
        }
        if let Ok(Ok(outcome)) = tokio::time::timeout(timeout, replied).await {
            return outcome;
        }
        Err(RequestError::Timeout { sent: !listed.withdraw() })
    }

    /// Returns whether a caller waits for the reply to this request.
    pub(crate) fn awaits(&self, kind: u8, number: u64) -> bool {
        self.0.lock().by_kind.get(&kind).is_some_and(|lane| lane.waiting.contains_key(&number))
    }

    /// Passes a reply to its caller, unless the caller has stopped waiting.
    pub(crate) fn complete(&self, kind: u8, number: u64, reply: Frame) {
        let caller = self.0.lock().by_kind.get_mut(&kind).and_then(|lane| lane.waiting.remove(&number));
        if let Some(caller) = caller {
            let _ = caller.send(outcome_of(reply));
        }
    }

    fn take_unsent(&self, kind: u8) -> Option<(u64, Bytes)> {
        self.0.lock().by_kind.get_mut(&kind)?.unsent.pop_first()
    }
}

impl Listed<'_> {
    /// Returns whether the request was still unsent.
    fn withdraw(&self) -> bool {
        let mut state = self.lanes.0.lock();
        let Some(lane) = state.by_kind.get_mut(&self.kind) else { return false };
        lane.waiting.remove(&self.number);
        lane.unsent.remove(&self.number).is_some()
    }
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.withdraw();
    }
}

impl OpenLane {
    async fn run(mut self) {
        if let Err(error) = self.exchange().await {
            self.reason = error.to_string();
        }
    }

    async fn exchange(&self) -> Result<(), StreamError> {
        let (tx, rx) = self.peer.open_stream(StreamKind::Lane).await?;
        // Receiving comes first, so that no request counts as sent on a connection that has already closed.
        tokio::select! {
            biased;
            ended = self.receive(rx) => ended,
            ended = self.send(tx) => ended,
        }
    }

    async fn send(&self, mut tx: FrameSender) -> Result<(), StreamError> {
        loop {
            while let Some((number, body)) = self.peer.lanes().take_unsent(self.kind) {
                self.peer.count_request();
                tx.send_numbered(self.kind, number, body).await?;
            }
            self.wake.notified().await;
        }
    }

    async fn receive(&self, mut rx: FrameReceiver) -> Result<(), StreamError> {
        while let Some(frame) = rx.recv().await? {
            let (number, reply) = split_number(frame)?;
            self.peer.lanes().complete(self.kind, number, reply);
        }
        Err(StreamError::Closed("the peer has finished the stream".to_owned()))
    }
}

impl Drop for OpenLane {
    fn drop(&mut self) {
        let Some(lane) = self.peer.lanes().0.lock().by_kind.remove(&self.kind) else { return };
        for (number, caller) in lane.waiting {
            let sent = !lane.unsent.contains_key(&number);
            let _ = caller.send(Err(RequestError::Closed { sent, reason: self.reason.clone() }));
        }
    }
}
