//! Frames over one QUIC stream. The code that opens the stream defines their meaning.

use crate::error::{FrameError, StreamError};
use crate::frame::{Frame, FrameBuffer, header};
use crate::lanes::LANE_BODY_BYTES_MAX;
use crate::stats::{Counters, Reason};
use bytes::Bytes;
use parking_lot::Mutex;
use quinn::{ReadError, RecvStream, SendStream, VarInt, WriteError};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

/// The sending half of a stream of frames. Dropping it finishes the stream gracefully after the frames
/// already sent.
#[derive(Debug)]
pub struct FrameSender {
    stream: SendStream,
    /// Whether a frame is partly written. If so, the stream must be reset, so that the reader does not see a
    /// clean end.
    unfinished: bool,
    activity: Option<Activity>,
}

/// The receiving half of a stream of frames. Dropping it notifies the sender that the stream is no longer
/// read.
#[derive(Debug)]
pub struct FrameReceiver {
    stream: RecvStream,
    buffer: FrameBuffer,
    /// The counters for malformed frames, or `None` if the caller counts them itself.
    counters: Option<Arc<Counters>>,
    from: SocketAddr,
    /// The permit that counts this stream towards the peer's limit of open channels.
    place: Option<OwnedSemaphorePermit>,
    activity: Option<Activity>,
}

/// When a large frame last made progress on a connection.
pub(crate) type Activity = Arc<Mutex<Option<Instant>>>;

fn record_progress(activity: Option<&Activity>, body_bytes: usize) {
    if let Some(activity) = activity.filter(|_| body_bytes > LANE_BODY_BYTES_MAX) {
        *activity.lock() = Some(Instant::now());
    }
}

/// The purpose of a stream, sent as its first byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum StreamKind {
    Request = 1,
    Channel = 2,
    Gossip = 3,
    Lane = 4,
    LargeReply = 5,
}

/// QUIC application error codes for aborting a stream.
pub(crate) const UNFINISHED: VarInt = VarInt::from_u32(1);
pub(crate) const UNREADABLE: VarInt = VarInt::from_u32(2);
pub(crate) const OVERFLOW: VarInt = VarInt::from_u32(3);

impl FrameSender {
    pub(crate) fn new(stream: SendStream) -> FrameSender {
        FrameSender { stream, unfinished: false, activity: None }
    }

    /// Records the progress of this stream's large frames in `activity`.
    pub(crate) fn watched(mut self, activity: &Activity) -> Self {
        self.activity = Some(activity.clone());
        self
    }

    /// Sends one frame, waiting while flow control or congestion control blocks the stream.
    ///
    /// Not cancel-safe: dropping the future mid-frame breaks the stream. The peer then sees a reset rather
    /// than a clean end, and every later call fails.
    ///
    /// # Errors
    /// After [`FrameError::TooLong`] the stream is unchanged. After any other error it is unusable.
    pub async fn send(&mut self, kind: u8, body: Bytes) -> Result<(), StreamError> {
        let header = header(kind, body.len())?;
        record_progress(self.activity.as_ref(), body.len());
        self.write(&mut [Bytes::copy_from_slice(&header), body]).await
    }

    /// Like [`send`](Self::send), with the number of a request before the body.
    pub(crate) async fn send_numbered(
        &mut self,
        kind: u8,
        number: u64,
        body: Bytes,
    ) -> Result<(), StreamError> {
        let number = number.to_be_bytes();
        let head = [&header(kind, number.len() + body.len())?[..], &number].concat();
        self.write(&mut [head.into(), body]).await
    }

    /// Sends the header of a frame at once, and its body after `turn`. The reader can thus distinguish a frame
    /// that is queued from one that does not exist.
    pub(crate) async fn send_after<T>(
        &mut self,
        frame: Frame,
        turn: impl Future<Output = T>,
    ) -> Result<T, StreamError> {
        let header = header(frame.kind, frame.body.len())?;
        self.unfinished = true;
        self.stream.write_all(&header).await?;
        let turn = tokio::select! {
            biased;
            turn = turn => turn,
            () = self.delivered() => return Err(StreamError::Unfinished),
        };
        self.stream.write_chunk(frame.body).await?;
        self.unfinished = false;
        Ok(turn)
    }

    /// Sends this stream's data before that of ordinary streams.
    pub(crate) fn set_urgent(&self) {
        // This fails only on a closed stream, which the next write reports.
        let _ = self.stream.set_priority(1);
    }

    /// Completes once the peer has acknowledged the whole stream, has stopped it, or is gone.
    pub(crate) fn delivered(&self) -> impl Future<Output = ()> + use<> {
        let stopped = self.stream.stopped();
        async { drop(stopped.await) }
    }

    /// Writes the stream kind byte, together with the first frame if there is one.
    pub(crate) async fn begin(
        &mut self,
        mark: StreamKind,
        first: Option<(u8, Bytes)>,
    ) -> Result<(), StreamError> {
        let mut head = vec![mark as u8];
        let mut body = Bytes::new();
        if let Some((kind, first)) = first {
            head.extend_from_slice(&header(kind, first.len())?);
            body = first;
        }
        self.write(&mut [Bytes::from(head), body]).await
    }

    async fn write(&mut self, parts: &mut [Bytes]) -> Result<(), StreamError> {
        if self.unfinished {
            return Err(StreamError::Unfinished);
        }
        self.unfinished = true;
        self.stream.write_all_chunks(parts).await?;
        self.unfinished = false;
        Ok(())
    }

    /// Finishes the stream. Data already sent is still delivered, unless the connection closes first.
    pub fn finish(mut self) {
        // This fails only if the peer has stopped the stream, in which case it is not waiting for the end.
        let _ = self.stream.finish();
    }

    /// Finishes the stream and waits until the peer has acknowledged all data or stopped the stream.
    pub(crate) async fn finish_and_await_ack(mut self) {
        if self.stream.finish().is_ok() {
            let _ = self.stream.stopped().await;
        }
    }

    /// Resets the stream with `code`.
    pub(crate) fn abandon(mut self, code: VarInt) {
        let _ = self.stream.reset(code);
    }
}

impl Drop for FrameSender {
    fn drop(&mut self) {
        // quinn finishes dropped streams, which would signal a clean end in the middle of a frame.
        if self.unfinished {
            let _ = self.stream.reset(UNFINISHED);
        }
    }
}

impl FrameReceiver {
    pub(crate) fn new(
        stream: RecvStream,
        body_bytes_max: usize,
        counters: Option<Arc<Counters>>,
        from: SocketAddr,
    ) -> FrameReceiver {
        FrameReceiver {
            stream,
            buffer: FrameBuffer::new(body_bytes_max),
            counters,
            from,
            place: None,
            activity: None,
        }
    }

    /// Records the progress of this stream's large frames in `activity`.
    pub(crate) fn watched(mut self, activity: &Activity) -> Self {
        self.activity = Some(activity.clone());
        self
    }

    /// Receives the next frame, or `None` if the sender has finished the stream.
    ///
    /// Cancel-safe: a partly received frame is kept for the next call.
    ///
    /// # Errors
    /// After any error the stream is unusable.
    pub async fn recv(&mut self) -> Result<Option<Frame>, StreamError> {
        self.recv_reporting(|| ()).await
    }

    /// Like [`recv`](Self::recv), and calls `on_chunk` whenever bytes arrive.
    pub(crate) async fn recv_reporting(&mut self, on_chunk: impl Fn()) -> Result<Option<Frame>, StreamError> {
        loop {
            let next = self.buffer.next();
            if let Some(frame) = self.counted(next)? {
                return Ok(Some(frame));
            }
            if !self.fill().await? {
                return Ok(None);
            }
            on_chunk();
        }
    }

    /// Waits for the next frame header and returns the body length, or `None` at the end of the stream.
    pub(crate) async fn announced_bytes(&mut self) -> Result<Option<usize>, StreamError> {
        loop {
            let announced = self.buffer.announced_bytes();
            if let Some(bytes) = self.counted(announced)? {
                return Ok(Some(bytes));
            }
            if !self.fill().await? {
                return Ok(None);
            }
        }
    }

    /// Reads the stream kind byte at the start of the stream.
    pub(crate) async fn mark(&mut self) -> Result<u8, StreamError> {
        loop {
            if let Some(mark) = self.buffer.take_mark() {
                return Ok(mark);
            }
            if !self.fill().await? {
                return self.counted(Err(FrameError::Truncated));
            }
        }
    }

    /// Holds the permit until this receiver is dropped.
    pub(crate) fn keep(&mut self, place: OwnedSemaphorePermit) {
        self.place = Some(place);
    }

    /// Asks the sender to stop sending, with error code `code`.
    pub(crate) fn stop(mut self, code: VarInt) {
        let _ = self.stream.stop(code);
    }

    /// Reads the next chunk into the buffer. Returns `false` at the end of the stream.
    async fn fill(&mut self) -> Result<bool, StreamError> {
        match self.stream.read_chunk(usize::MAX, true).await? {
            Some(chunk) => {
                // Copy the bytes, because a chunk keeps its whole datagram allocated.
                self.buffer.push(&chunk.bytes);
                record_progress(self.activity.as_ref(), self.buffer.open_body_bytes());
                Ok(true)
            }
            None => {
                let ended = self.buffer.end();
                self.counted(ended)?;
                Ok(false)
            }
        }
    }

    fn counted<T>(&self, outcome: Result<T, FrameError>) -> Result<T, StreamError> {
        outcome.map_err(|error| {
            if let Some(counters) = &self.counters {
                counters.refuse(Reason::BadFrame, self.from, &error.to_string());
            }
            StreamError::Frame(error)
        })
    }
}

impl From<WriteError> for StreamError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Stopped(code) => StreamError::Reset { code: code.into_inner() },
            other => StreamError::Closed(other.to_string()),
        }
    }
}

impl From<ReadError> for StreamError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Reset(code) => StreamError::Reset { code: code.into_inner() },
            ReadError::ConnectionLost(error) => StreamError::Closed(error.to_string()),
            other => StreamError::Closed(other.to_string()),
        }
    }
}

impl From<quinn::ConnectionError> for StreamError {
    fn from(error: quinn::ConnectionError) -> Self {
        StreamError::Closed(error.to_string())
    }
}
