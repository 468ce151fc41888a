//! The admin port's listener, with a connection limit and an idle timeout.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::IncomingStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, Sleep, sleep};
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use super::access::{Caller, Refusals};
use crate::ports::common::{Admission, ConnectionPermit, DoorTls};

/// Maximum number of concurrent connections. Further connections are closed immediately.
pub(super) const CONNECTIONS_LIMIT: usize = 128;
/// The idle time after which a connection is closed. Event streams stay open, because they send a keep-alive
/// every 15 s.
const SILENCE_LIMIT: Duration = Duration::from_secs(120);
/// Pause after a failed accept. The usual cause is a temporary lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Listener {
    pub(super) tcp: TcpListener,
    pub(super) tls: Option<DoorTls>,
    pub(super) admission: Arc<Admission>,
    pub(super) refused: Arc<Refusals>,
    /// Pending handshakes. They run concurrently, so that a slow client does not delay others.
    pub(super) handshakes: JoinSet<io::Result<(Connection, SocketAddr)>>,
}

impl Listener {
    fn admit(&mut self, stream: TcpStream, addr: SocketAddr) {
        let Some(seat) = self.admission.admit(addr.ip()) else { return self.refused.connections.add(1) };
        let tls = self.tls.clone();
        self.handshakes.spawn(async move {
            let stream = match tls {
                Some(tls) => Either::Right(tls.accept(stream).await?),
                None => Either::Left(stream),
            };
            Ok((Connection { stream, silence: Box::pin(sleep(SILENCE_LIMIT)), _seat: seat }, addr))
        });
    }
}

impl axum::serve::Listener for Listener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        loop {
            tokio::select! {
                biased;
                Some(shaken) = self.handshakes.join_next() => match shaken {
                    Ok(Ok(accepted)) => return accepted,
                    _ => self.refused.handshakes.add(1),
                },
                accepted = self.tcp.accept() => match accepted {
                    Ok((stream, addr)) => self.admit(stream, addr),
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a connection to the admin port");
                        sleep(ACCEPT_PAUSE).await;
                    }
                },
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.tcp.local_addr()
    }
}

impl Connected<IncomingStream<'_, Listener>> for Caller {
    fn connect_info(stream: IncomingStream<'_, Listener>) -> Self {
        if stream.remote_addr().ip().to_canonical().is_loopback() { Self::Loopback } else { Self::Remote }
    }
}

pub(super) struct Connection {
    stream: Either<TcpStream, TlsStream<TcpStream>>,
    silence: Pin<Box<Sleep>>,
    _seat: ConnectionPermit,
}

impl Connection {
    fn reset_idle_timer(&mut self) {
        self.silence.as_mut().reset(Instant::now() + SILENCE_LIMIT);
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Poll::Ready(read) = Pin::new(&mut self.stream).poll_read(cx, buf) {
            self.reset_idle_timer();
            return Poll::Ready(read);
        }
        ready!(self.silence.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, buf));
        self.reset_idle_timer();
        Poll::Ready(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
