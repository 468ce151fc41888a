//! The queue of replies that a client has not read yet. They are written while further requests are read.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

/// The time after which a client with unread replies is disconnected, unless it reads or sends something.
const WRITE_LIMIT: Duration = Duration::from_secs(60);
/// The maximum capacity that an empty buffer keeps, in bytes.
pub(super) const BUFFER_BYTES_KEPT: usize = 256 * 1024;
/// The size up to which small batches of replies are joined, so that each does not need its own write.
const CHUNK_BYTES: usize = 64 * 1024;

/// The error that ends a connection after the [`WRITE_LIMIT`].
#[derive(Debug, thiserror::Error)]
#[error("the client has read none of its replies for {} s", WRITE_LIMIT.as_secs())]
pub(super) struct Stalled;

/// The replies that the socket has not accepted yet.
#[derive(Default)]
pub(super) struct Unsent {
    /// Non-empty chunks of replies. A single buffer would be copied as it grows, and could use twice its
    /// length.
    chunks: VecDeque<BytesMut>,
    len: usize,
    /// The time at which the client is disconnected if it reads nothing.
    deadline: Option<Instant>,
}

impl Unsent {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Writes as much of `output` as the socket accepts without blocking, queues the rest, and clears
    /// `output`.
    pub(super) fn send(&mut self, stream: &TcpStream, output: &mut BytesMut) -> io::Result<()> {
        let mut sent = 0;
        while self.is_empty() && sent < output.len() {
            match try_write(stream, &output[sent..])? {
                0 => {
                    self.deadline = Some(Instant::now() + WRITE_LIMIT);
                    break;
                }
                written => sent += written,
            }
        }
        if sent < output.len() {
            output.advance(sent);
            self.keep(output);
        }
        output.clear();
        if output.capacity() > BUFFER_BYTES_KEPT {
            *output = BytesMut::new();
        }
        Ok(())
    }

    /// Gives the client more time, because it is still sending its pipeline.
    pub(super) fn extend_deadline(&mut self) {
        if let Some(deadline) = &mut self.deadline {
            *deadline = Instant::now() + WRITE_LIMIT;
        }
    }

    fn keep(&mut self, replies: &mut BytesMut) {
        self.len += replies.len();
        match self.chunks.back_mut() {
            Some(last) if last.len() + replies.len() <= CHUNK_BYTES => last.extend_from_slice(replies),
            _ => self.chunks.push_back(std::mem::take(replies)),
        }
    }

    /// Waits until the socket is writable and writes some queued bytes. Cancel-safe: either it writes and
    /// returns, or it has no effect.
    pub(super) async fn write(&mut self, stream: &TcpStream) -> io::Result<()> {
        let deadline = self.deadline.unwrap_or_else(|| Instant::now() + WRITE_LIMIT);
        while let Some(first) = self.chunks.front_mut() {
            // Few connections ever wait here, so their tasks have no room for it.
            Box::pin(timeout_at(deadline, stream.writable()))
                .await
                .map_err(|_| io::Error::other(Stalled))??;
            let written = try_write(stream, first)?;
            if written == 0 {
                continue;
            }
            first.advance(written);
            if first.is_empty() {
                self.chunks.pop_front();
            }
            self.len -= written;
            self.deadline = Some(Instant::now() + WRITE_LIMIT);
            if self.is_empty() {
                *self = Self::default();
            }
            break;
        }
        Ok(())
    }

    /// Writes all queued replies.
    pub(super) async fn flush(&mut self, stream: &TcpStream) -> io::Result<()> {
        while !self.is_empty() {
            self.write(stream).await?;
        }
        Ok(())
    }

    /// Writes queued replies while awaiting `work`, and returns when `work` completes. The caller pins it, or it
    /// would be stored twice in the task of every connection.
    pub(super) async fn write_during<T>(
        &mut self,
        stream: &TcpStream,
        mut work: impl Future<Output = T> + Unpin,
    ) -> io::Result<T> {
        while !self.is_empty() {
            tokio::select! {
                biased;
                done = &mut work => return Ok(done),
                written = self.write(stream) => written?,
            }
        }
        Ok(work.await)
    }
}

/// Writes without blocking. Returns the number of bytes written, which is zero if the socket is full.
fn try_write(stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    match stream.try_write(bytes) {
        Ok(0) => Err(io::ErrorKind::WriteZero.into()),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
        written => written,
    }
}
