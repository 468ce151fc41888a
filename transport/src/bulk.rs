//! Shares a connection between *bulk* messages, which are too large for a lane, and all other traffic.
//!
//! Bulk messages, channels and lanes have the same priority, so QUIC sends a packet of each in turn. Its
//! priorities are strict: a busy stream with a higher one would starve the rest. A stream also needs room in the
//! connection's send window, so bulk messages queue for a part of that window and never fill it.

use crate::error::StreamError;
use crate::frame::Frame;
use crate::lanes::LANE_BODY_BYTES_MAX;
use crate::stats::add;
use crate::stream::{Activity, FrameReceiver, FrameSender};
use crate::transport::STREAM_WINDOW_BYTES_MAX;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// Maximum size of a request or reply that overtakes bulk messages.
const URGENT_BYTES_MAX: usize = 4 << 10;
/// The number of consecutive checks without progress that make a stall.
const STALL_CHECKS: u32 = 4;

/// The bulk messages of one connection.
pub(crate) struct Bulk {
    window_bytes: u32,
    /// The bytes of the window that no outgoing bulk message has reserved.
    room: Arc<Semaphore>,
    chunks_received: AtomicU64,
    pub(crate) activity: Activity,
    /// The connection's count of acknowledgements at the last call of [`moved_at`](Self::moved_at).
    acks_seen: AtomicU64,
}

impl Bulk {
    pub(crate) fn new(window_bytes: u32) -> Self {
        let room = Arc::new(Semaphore::new(window_bytes as usize));
        Self {
            window_bytes,
            room,
            chunks_received: AtomicU64::new(0),
            activity: Activity::default(),
            acks_seen: AtomicU64::new(0),
        }
    }

    /// Waits for room to send a message, if it is bulk. Hold the permit until the peer has the message.
    pub(crate) async fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        if bytes <= LANE_BODY_BYTES_MAX {
            return None;
        }
        let stream_window = self.window_bytes.min(STREAM_WINDOW_BYTES_MAX);
        let in_flight = u32::try_from(bytes).unwrap_or(u32::MAX).min(stream_window);
        self.room.clone().acquire_many_owned(in_flight).await.ok()
    }

    /// Lets a short message, such as a heartbeat, go first while bulk messages are being sent.
    pub(crate) fn prioritize(&self, tx: &FrameSender, bytes: usize) {
        if bytes <= URGENT_BYTES_MAX && self.is_sending() {
            tx.set_urgent();
        }
    }

    fn is_sending(&self) -> bool {
        self.room.available_permits() < self.window_bytes as usize
    }

    /// Returns when a large frame last made progress, given the connection's count of acknowledgements.
    pub(crate) fn moved_at(&self, acks: u64) -> Option<Instant> {
        let acks_before = self.acks_seen.swap(acks, Ordering::Relaxed);
        let mut moved_at = self.activity.lock();
        if acks != acks_before && self.is_sending() {
            *moved_at = Some(Instant::now());
        }
        *moved_at
    }

    /// Sends a reply and finishes its stream.
    pub(crate) async fn reply(&self, mut tx: FrameSender, reply: Frame) -> Result<(), StreamError> {
        let bytes = reply.body.len();
        if bytes <= LANE_BODY_BYTES_MAX {
            self.prioritize(&tx, bytes);
            tx.send(reply.kind, reply.body).await?;
            tx.finish();
            return Ok(());
        }
        let _room = tx.send_after(reply, self.reserve(bytes)).await?;
        tx.finish_and_await_ack().await;
        Ok(())
    }

    /// Receives a frame, or returns `None` if it stalls. An announced bulk message may be queued behind
    /// others, so their progress counts as its own.
    pub(crate) async fn receive(
        &self,
        rx: &mut FrameReceiver,
        stall: Option<Duration>,
    ) -> Option<Result<Option<Frame>, StreamError>> {
        let announced = unless_stalled(stall, || 0, pin!(rx.announced_bytes())).await?;
        let own_chunks = AtomicU64::new(0);
        let chunks = match announced {
            Ok(Some(bytes)) if bytes > LANE_BODY_BYTES_MAX => &self.chunks_received,
            Ok(Some(_)) => &own_chunks,
            Ok(None) => return Some(Ok(None)),
            Err(error) => return Some(Err(error)),
        };
        let receiving = pin!(rx.recv_reporting(|| add(chunks, 1)));
        unless_stalled(stall, || chunks.load(Ordering::Relaxed), receiving).await
    }
}

/// Runs `work`. Returns `None` once the counter `progress` has not changed for `stall`, if that is set.
pub(crate) async fn unless_stalled<F: Future>(
    stall: Option<Duration>,
    progress: impl Fn() -> u64,
    mut work: Pin<&mut F>,
) -> Option<F::Output> {
    let Some(stall) = stall else { return Some(work.await) };
    let mut last = progress();
    let mut idle_checks = 0;
    while idle_checks < STALL_CHECKS {
        if let Ok(output) = tokio::time::timeout(stall / STALL_CHECKS, work.as_mut()).await {
            return Some(output);
        }
        let current = progress();
        idle_checks = if current == last { idle_checks + 1 } else { 0 };
        last = current;
    }
    None
}
