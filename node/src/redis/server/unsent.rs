//! Replies that a client has not taken yet: they are written while its requests are read.

use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

/// A client that takes no reply for so long is disconnected.
const WRITE_LIMIT: Duration = Duration::from_secs(60);
/// Bytes of capacity that an empty buffer may keep.
pub(super) const BUFFER_BYTES_KEPT: usize = 256 * 1024;
/// Small batches of replies are joined up to so many bytes, so that each does not take a write of its own.
const CHUNK_BYTES: usize = 64 * 1024;

/// The replies that the client has not taken yet.
#[derive(Default)]
pub(super) struct Unsent {
    /// None is empty. One buffer would be copied as it grows, and so take up to twice its length.
    chunks: VecDeque<BytesMut>,
    len: usize,
    /// When the client is disconnected if it takes nothing.
    deadline: Option<Instant>,
}

impl Unsent {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Writes as much of `output` as the socket takes at once, keeps the rest, and clears `output`.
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

    fn keep(&mut self, replies: &mut BytesMut) {
        self.len += replies.len();
        match self.chunks.back_mut() {
            Some(last) if last.len() + replies.len() <= CHUNK_BYTES => last.extend_from_slice(replies),
            _ => self.chunks.push_back(std::mem::take(replies)),
        }
    }

    /// Waits until the client takes more, and writes some of it. Cancel-safe: either it has written and returned, or nothing happened.
    pub(super) async fn write(&mut self, stream: &TcpStream) -> io::Result<()> {
        let deadline = self.deadline.unwrap_or_else(|| Instant::now() + WRITE_LIMIT);
        while let Some(first) = self.chunks.front_mut() {
            timeout_at(deadline, stream.writable()).await.map_err(|_| io::ErrorKind::TimedOut)??;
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

    /// Writes all of it.
    pub(super) async fn flush(&mut self, stream: &TcpStream) -> io::Result<()> {
        while !self.is_empty() {
            self.write(stream).await?;
        }
        Ok(())
    }

    /// Writes while `work` is in progress, and returns when that is done.
    pub(super) async fn write_during(
        &mut self,
        stream: &TcpStream,
        work: impl Future<Output = ()>,
    ) -> io::Result<()> {
        let mut work = pin!(work);
        while !self.is_empty() {
            tokio::select! {
                biased;
                () = &mut work => return Ok(()),
                written = self.write(stream) => written?,
            }
        }
        work.await;
        Ok(())
    }
}

/// Writes what the socket takes at once. Zero: nothing.
fn try_write(stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    match stream.try_write(bytes) {
        Ok(0) => Err(io::ErrorKind::WriteZero.into()),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(0),
        written => written,
    }
}
