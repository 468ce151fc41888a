//! Limits the replies that a client leaves unread.
//!
//! Such a client's requests are paused, because they are usually far smaller than their replies. They must still be
//! received: a client that is blocked in sending its pipeline would never begin to read.

use std::future::pending;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::BytesMut;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use super::{Connection, READ_BYTES, read};
use crate::ports::redis::protocol::Overflow;

/// The bytes of unsent replies at which requests are paused. The last reply may exceed it.
const PAUSE_BYTES: usize = 12 * 1024 * 1024;
/// The time without a written reply after which paused requests are received. A client that reads while it sends needs no
/// buffer, because TCP slows it down.
const STALL_TIME: Duration = Duration::from_millis(100);

impl Connection<'_> {
    /// Returns whether the next requests must wait until the client has read more. Fails if it has exceeded its limit.
    #[inline]
    pub(super) fn must_pause(&mut self) -> io::Result<bool> {
        let bytes = self.unsent.len();
        let has_room = self.pipeline.set_backlog(bytes);
        if bytes == 0 {
            self.above_soft_limit_since = None;
            return Ok(false);
        }
        let server = &self.admitted.server;
        let limits = *server.engine.services().clients.reply_limits.lock();
        let is_limited = (limits.hard_bytes > 0 || limits.soft_bytes > 0)
            && self.admitted.client.update(|details| !details.is_subscribed() && !details.is_monitor);
        if is_limited && limits.are_exceeded(bytes, &mut self.above_soft_limit_since, Instant::now) {
            return Err(io::Error::other(Overflow::Output));
        }
        // A configured limit replaces the pause, which would keep the client from reaching it.
        let may_grow = is_limited && !self.pipeline.is_unauthenticated();
        Ok(!has_room || !may_grow && bytes >= PAUSE_BYTES.min(server.buffer_budget.capacity() / 4))
    }

    /// Writes replies until the next requests may be executed.
    pub(super) async fn pause(&mut self) -> io::Result<()> {
        while self.must_pause()? {
            match timeout(STALL_TIME, self.unsent.write(&self.stream)).await {
                Ok(written) => written?,
                Err(_) => self.receive_until_client_reads().await?,
            }
        }
        Ok(())
    }

    async fn receive_until_client_reads(&mut self) -> io::Result<()> {
        loop {
            let mut chunk = self.unparsed.open_chunk();
            let received = tokio::select! {
                biased;
                written = self.unsent.write(&self.stream) => written.map(|()| None)?,
                read = read(&self.stream, &mut chunk) => Some(read?),
            };
            self.unparsed.push(chunk).map_err(io::Error::other)?;
            self.show_unparsed();
            match received {
                None => return Ok(()),
                // The client has closed only its sending side.
                Some(0) => return self.unsent.write(&self.stream).await,
                Some(_) if self.pipeline.is_unauthenticated() => {
                    return Err(io::Error::other(Overflow::Unauthenticated));
                }
                Some(_) => self.unsent.extend_deadline(),
            }
            yield_now().await;
        }
    }

    /// Treats a chunk that was received during a pause as the next input from the socket.
    pub(super) async fn resume_with(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.show_unparsed();
        if let Some(encryption) = &mut self.encryption {
            encryption.received.extend_from_slice(chunk);
        } else {
            self.input.extend_from_slice(chunk);
            self.pipeline.count_received(chunk.len());
        }
        // Nothing else would make this task yield to other connections.
        self.unsent.write_during(&self.stream, Box::pin(yield_now())).await
    }

    fn show_unparsed(&self) {
        self.admitted.client.unparsed_bytes.store(self.unparsed.memory_bytes(), Relaxed);
    }

    /// Writes the last replies to a client that may still be sending.
    pub(super) async fn flush_and_discard_input(&mut self) -> io::Result<()> {
        let discard = async {
            let mut scrap = BytesMut::with_capacity(READ_BYTES);
            while read(&self.stream, &mut scrap).await? > 0 {
                scrap.clear();
                yield_now().await;
            }
            pending().await
        };
        tokio::select! {
            biased;
            flushed = self.unsent.flush(&self.stream) => flushed,
            failed = discard => failed,
        }
    }
}
