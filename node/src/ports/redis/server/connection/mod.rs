//! The task of one connection. It reads requests, executes them, and writes the replies of each batch
//! together.
//!
//! The task keeps reading while replies are unsent, because many clients write all their requests before they
//! read. If a client leaves too many replies unread, its requests are [paused](backpressure).

mod backpressure;
mod idle;

use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::FutureExt;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::WaitForCancellationFuture;

use super::encryption::Encryption;
use super::unparsed::Unparsed;
use super::unsent::{BUFFER_BYTES_KEPT, Stalled, Unsent};
use crate::ports::common::{ConnectionPermit, DoorTls};
use crate::ports::redis::execution::{Batch, Pipeline, Waited};
use crate::ports::redis::protocol::{Overflow, Parser};
use crate::ports::redis::server_state::{Client, RedisStats, ServerState, TCP_KEEPALIVE};

/// The initial read size in bytes. It is small because there may be ten thousand clients, and most send
/// little.
const READ_BYTES_SMALL: usize = 4 * 1024;
/// The read size in bytes once a client has filled the initial buffer.
const READ_BYTES: usize = 64 * 1024;
/// The size of a read that makes a connection busy at once. The buffers of a pipeline take many steps to grow again.
const BUSY_READ_BYTES: usize = 1024;

const PROTECTED: &[u8] = b"-DENIED This node is in protected mode: it has no password, so it serves only clients on its own \
    machine. Set RUMOUR_REDIS_PASSWORD, --redis-password-file, --redis-users-file or --redis-ca-file. If only trusted \
    machines can reach the port, start the node with --protected-mode false instead.\r\n";

/// Writes the error for too many clients. Never blocks: bytes that the socket does not accept immediately are
/// lost.
pub(super) fn turn_away(stream: &TcpStream) {
    let _ = SockRef::from(stream).send(b"-ERR max number of clients reached\r\n");
}

/// A guard for a connection's entry in the client list. It removes the entry however the task ends.
pub(super) struct Admitted {
    server: Arc<ServerState>,
    pub(super) client: Arc<Client>,
    seat: ConnectionPermit,
    /// The end of the latest pause that certainly preceded the connection.
    resumed_ms: u64,
}

impl Admitted {
    pub(super) fn new(
        server: &Arc<ServerState>,
        stream: &TcpStream,
        peer: SocketAddr,
        seat: ConnectionPermit,
        is_sentinel: bool,
        resumed_ms: u64,
    ) -> Self {
        let local = stream.local_addr().unwrap_or(server.local_addr);
        let client = server.clients.add(peer, local, Instant::now());
        client.update(|details| details.is_sentinel = is_sentinel);
        #[cfg(unix)]
        client.update(|details| details.descriptor = std::os::fd::AsRawFd::as_raw_fd(stream));
        RedisStats::add(&server.stats.connections, 1);
        RedisStats::add(&server.stats.connections_open, 1);
        Self { server: Arc::clone(server), client, seat, resumed_ms }
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.server.clients.remove(self.client.id);
        self.server.load_turns.closed(self.client.id);
        self.server.monitors.remove(self.client.id);
        self.server.stats.count_closed();
    }
}

/// Serves one connection until it closes.
pub(super) async fn serve(admitted: Admitted, stream: TcpStream, tls: Option<DoorTls>) {
    let Err(error) = open_and_serve(&admitted, stream, tls).await else { return };
    let Admitted { server, client, .. } = &admitted;
    let cause = error.get_ref().unwrap_or(&error);
    let is_overflow = cause.is::<Overflow>();
    if is_overflow {
        RedisStats::add(&server.stats.refused_for_memory, 1);
    }
    if is_overflow || cause.is::<Stalled>() {
        tracing::warn!(client = client.id, peer = %client.peer, "disconnecting a Redis client: {error}");
    } else {
        tracing::trace!(client = client.id, %error, "a Redis connection broke");
    }
}

async fn open_and_serve(admitted: &Admitted, stream: TcpStream, tls: Option<DoorTls>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(TCP_KEEPALIVE))?;
    let Admitted { server, client, .. } = admitted;
    let is_refused = !tls.as_ref().is_some_and(DoorTls::checks_clients)
        && server.refuses(client.peer, client.update(|details| details.is_sentinel));
    let (stream, encryption) = match tls {
        None => (stream, None),
        Some(tls) => {
            // Box the handshake future, or it would enlarge the task of every connection.
            let Some(accepted) =
                Box::pin(admitted.client.closed.run_until_cancelled(tls.accept(stream))).await
            else {
                return Ok(());
            };
            let accepted = accepted.inspect_err(|error| {
                RedisStats::add(&admitted.server.stats.failed_handshakes, 1);
                tracing::debug!(peer = %admitted.client.peer, %error, "the TLS handshake of a Redis client failed");
            });
            let (stream, session) = accepted?.into_inner();
            (stream, Some(Encryption::new(session)))
        }
    };
    let mut connection = Connection {
        pipeline: Pipeline::new(Arc::clone(&admitted.server), Arc::clone(&admitted.client)),
        parser: admitted.server.parser(),
        admitted,
        stream,
        encryption,
        input: BytesMut::new(),
        output: BytesMut::new(),
        unsent: Unsent::default(),
        unparsed: Unparsed::new(&admitted.server.buffer_budget),
        above_soft_limit_since: None,
        read_bytes: READ_BYTES_SMALL,
        has_quit: false,
    };
    if is_refused {
        RedisStats::add(&server.stats.denied, 1);
        connection.output.extend_from_slice(PROTECTED);
        return Box::pin(connection.close()).await;
    }
    connection.pipeline.close_on_pause_after(admitted.resumed_ms);
    connection.converse().await
}

struct Connection<'a> {
    admitted: &'a Admitted,
    stream: TcpStream,
    encryption: Option<Box<Encryption>>,
    pipeline: Pipeline,
    parser: Parser,
    input: BytesMut,
    output: BytesMut,
    unsent: Unsent,
    unparsed: Unparsed,
    above_soft_limit_since: Option<Instant>,
    read_bytes: usize,
    /// Whether one of the client's own requests has ended the connection.
    has_quit: bool,
}

impl Connection<'_> {
    async fn converse(&mut self) -> io::Result<()> {
        let mut closed = pin!(self.admitted.client.closed.cancelled());
        loop {
            if let Some(encryption) = &mut self.encryption {
                let before = self.input.len();
                encryption.decrypt(&mut self.input)?;
                self.pipeline.count_received(self.input.len() - before);
            }
            if !self.input.is_empty() && !self.answer(closed.as_mut()).await?
                || self.encryption.as_ref().is_some_and(|encryption| encryption.has_ended)
                || !self.receive(closed.as_mut()).await?
            {
                return self.close().await;
            }
        }
    }

    /// Waits for more input from the client. Returns `false` if the connection is closing instead.
    #[inline]
    async fn receive(&mut self, mut closed: Pin<&mut WaitForCancellationFuture<'_>>) -> io::Result<bool> {
        // The buffer may have grown for a long request. Release that memory once the request is answered.
        if self.input.is_empty() && self.input.try_reclaim(BUFFER_BYTES_KEPT + 1) {
            self.input = BytesMut::new();
        }
        // Small reads reuse the buffer. The space for a long request is reserved all at once.
        self.input.reserve(self.parser.lacks(&self.input).max(self.read_bytes));
        if let Some(chunk) = self.unparsed.pop() {
            Box::pin(self.resume_with(&chunk)).await?;
            return Ok(!self.admitted.client.closed.is_cancelled());
        }
        // A socket stays marked as readable after a read that has filled the buffer, so only a peek tells.
        self.pipeline.handle_drained(|| matches!(self.stream.peek(&mut [0]).now_or_never(), Some(Ok(1))));
        loop {
            if !self.admitted.client.note_wait() && self.unsent.is_empty() {
                self.await_activity(closed.as_mut()).await;
            }
            let Self { admitted, stream, encryption, pipeline, input, unsent, .. } = self;
            let buffer = encryption.as_mut().map_or(input, |encryption| {
                encryption.received.reserve(self.read_bytes);
                &mut encryption.received
            });
            let room = buffer.capacity() - buffer.len();
            let read = if unsent.is_empty() {
                tokio::select! {
                    biased;
                    () = &mut closed => 0,
                    read = stream.read_buf(buffer) => read?,
                    () = admitted.client.inbox.news() => {
                        pipeline.write_pushes(&mut self.output);
                        self.send(false)?;
                        continue;
                    }
                }
            } else {
                tokio::select! {
                    biased;
                    () = &mut closed => 0,
                    written = unsent.write(stream) => {
                        written?;
                        // No request is waiting, but the smaller backlog may end the time above the soft limit.
                        self.must_pause()?;
                        continue;
                    }
                    read = read(stream, buffer) => read?,
                }
            };
            if self.encryption.is_none() {
                self.pipeline.count_received(read);
            }
            self.unsent.extend_deadline();
            if read >= BUSY_READ_BYTES {
                self.admitted.client.mark_busy();
            }
            if read == room {
                self.read_bytes = READ_BYTES;
            }
            return Ok(read > 0);
        }
    }

    /// Answers the completely received requests. Returns whether the connection stays open.
    #[inline]
    async fn answer(&mut self, mut closed: Pin<&mut WaitForCancellationFuture<'_>>) -> io::Result<bool> {
        loop {
            if let Some(until) = self.admitted.seat.spend(0, self.pipeline.is_unauthenticated()) {
                RedisStats::add(&self.admitted.server.stats.slowed, 1);
                tokio::select! {
                    biased;
                    () = &mut closed => return Ok(false),
                    waited = self.unsent.write_during(&self.stream, Box::pin(sleep_until(until))) => waited?,
                }
            }
            let turn = self.admitted.server.batch_turns.take(&self.input).await;
            let batch = self.pipeline.answer(&mut self.parser, &mut self.input, &mut self.output);
            drop(turn);
            self.admitted.seat.spend(self.pipeline.take_requests(), self.pipeline.is_unauthenticated());
            // The replies to unconfirmed writes may still be replaced by errors.
            if batch != Batch::Unconfirmed {
                if self.pipeline.needs_barrier() {
                    let barrier = Box::pin(self.pipeline.pass_barrier(&mut self.output));
                    if !self.unsent.write_during(&self.stream, barrier).await? {
                        return Ok(false);
                    }
                }
                self.pipeline.drop_unwanted_replies(&mut self.output);
                self.pipeline.write_pushes(&mut self.output);
                if batch == Batch::Closing {
                    // The connection outlives its last reply, and must get no messages or invalidations meanwhile.
                    self.pipeline.unsubscribe();
                    self.has_quit = !self.admitted.client.closed.is_cancelled();
                    self.admitted.client.closed.cancel();
                }
                self.pipeline.flush_stats(self.output.len());
                self.send(false)?;
                if self.must_pause()? {
                    Box::pin(self.pause()).await?;
                }
                if matches!(batch, Batch::Drained | Batch::Closing) {
                    return Ok(batch == Batch::Drained);
                }
            }
            if batch == Batch::Blocked && !self.admitted.client.note_wait() {
                self.free_buffers();
            }
            let stream = &self.stream;
            let wait = pin!(self.pipeline.wait(batch, &mut self.output, move || gone(stream)));
            match self.unsent.write_during(stream, wait).await? {
                Waited::Ready => {}
                Waited::Closed => return Ok(false),
                Waited::ClientLeft => return Err(io::ErrorKind::UnexpectedEof.into()),
            }
        }
    }

    #[inline]
    fn send(&mut self, is_last: bool) -> io::Result<()> {
        if let Some(encryption) = &mut self.encryption {
            encryption.encrypt(&mut self.output, is_last)?;
        }
        self.unsent.send(&self.stream, &mut self.output)
    }

    async fn close(&mut self) -> io::Result<()> {
        self.send(true)?;
        Box::pin(self.flush_and_discard_input()).await?;
        // Do not linger when the server closes the connection: the client needs nothing more, and may be slow
        // to notice.
        if self.admitted.client.closed.is_cancelled() && !self.has_quit {
            return Ok(());
        }
        self.admitted.server.clients.remove(self.admitted.client.id);
        Box::pin(linger(&mut self.stream)).await
    }
}

/// Reads available bytes, or waits for some. Takes a shared borrow of the stream, so that replies can be
/// written concurrently.
async fn read(stream: &TcpStream, input: &mut BytesMut) -> io::Result<usize> {
    loop {
        match stream.try_read_buf(input) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => stream.readable().await?,
            read => return read,
        }
    }
}

/// Waits until the client has closed the connection.
async fn gone(stream: &TcpStream) {
    const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
    while let Ok(ready) = stream.ready(Interest::READABLE).await
        && !ready.is_read_closed()
    {
        sleep(RECHECK_INTERVAL).await;
    }
}

/// Closes a connection so that the last reply arrives: closing it with unread bytes would reset it.
async fn linger(stream: &mut TcpStream) -> io::Result<()> {
    const LINGER: Duration = Duration::from_secs(1);
    const LINGER_BYTES: usize = 1024 * 1024;
    stream.shutdown().await?;
    let mut scrap = [0; 4096];
    let drain = async {
        let mut drained = 0;
        while drained < LINGER_BYTES {
            match stream.read(&mut scrap).await? {
                0 => break,
                read => drained += read,
            }
        }
        Ok(())
    };
    timeout(LINGER, drain).await.unwrap_or(Ok(()))
}
