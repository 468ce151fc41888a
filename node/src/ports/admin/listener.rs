//! The admin port's listener, with a connection limit and an idle timeout.

use std::cmp::Reverse;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Weak};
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
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::access::{Caller, Refusals};
use crate::base::lock_order::Mutex;
use crate::ports::common::{Admission, ConnectionPermit, DoorTls};

/// Maximum number of concurrent connections. A further one replaces the most idle, so that probes are answered.
pub(super) const CONNECTIONS_LIMIT: usize = 128;
/// The idle time after which a connection is closed. Event streams stay open, because they send a keep-alive
/// every 15 s.
const SILENCE_LIMIT: Duration = Duration::from_secs(120);
/// Pause after a failed accept. The usual cause is a temporary lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Listener {
    tcp: TcpListener,
    tls: Option<DoorTls>,
    admission: Arc<Admission>,
    refused: Arc<Refusals>,
    /// Pending handshakes. They run concurrently, so that a slow client does not delay others.
    handshakes: JoinSet<io::Result<(Connection, SocketAddr)>>,
    open: Vec<Weak<Activity>>,
}

/// What the listener knows about a connection.
struct Activity {
    client: IpAddr,
    permit: Mutex<Option<ConnectionPermit>>,
    /// When bytes last moved, or the connection began.
    latest: Mutex<Instant>,
    replaced: CancellationToken,
}

impl Listener {
    pub(super) fn new(
        tcp: TcpListener,
        tls: Option<DoorTls>,
        admission: Arc<Admission>,
        refused: Arc<Refusals>,
    ) -> Self {
        Self { tcp, tls, admission, refused, handshakes: JoinSet::new(), open: Vec::new() }
    }

    fn admit(&mut self, stream: TcpStream, addr: SocketAddr) {
        self.open.retain(|activity| activity.upgrade().is_some_and(|it| !it.replaced.is_cancelled()));
        let permit = self.admission.admit(addr.ip()).or_else(|| {
            self.close_most_idle();
            self.admission.admit(addr.ip())
        });
        let Some(permit) = permit else { return self.refused.connections.add(1) };
        let activity = Arc::new(Activity {
            client: addr.ip(),
            permit: Mutex::new(Some(permit)),
            latest: Mutex::new(Instant::now()),
            replaced: CancellationToken::new(),
        });
        self.open.push(Arc::downgrade(&activity));
        let tls = self.tls.clone();
        self.handshakes.spawn(async move {
            let stream = match tls {
                Some(tls) => {
                    let shaken = activity.replaced.run_until_cancelled(tls.accept(stream)).await;
                    Either::Right(shaken.ok_or(io::ErrorKind::ConnectionAborted)??)
                }
                None => Either::Left(stream),
            };
            let replaced = Box::pin(activity.replaced.clone().cancelled_owned());
            Ok((Connection { stream, silence: Box::pin(sleep(SILENCE_LIMIT)), activity, replaced }, addr))
        });
    }

    /// Closes the most idle connection of the client that has the most.
    fn close_most_idle(&self) {
        let open = Vec::from_iter(self.open.iter().filter_map(Weak::upgrade));
        let count = |client: IpAddr| open.iter().filter(|it| it.client == client).count();
        if let Some(victim) = open.iter().min_by_key(|it| (Reverse(count(it.client)), *it.latest.lock())) {
            let permit = victim.permit.lock().take();
            drop(permit);
            victim.replaced.cancel();
            self.refused.connections.add(1);
        }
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
    activity: Arc<Activity>,
    replaced: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl Connection {
    fn reset_idle_timer(&mut self) {
        let now = Instant::now();
        self.silence.as_mut().reset(now + SILENCE_LIMIT);
        *self.activity.latest.lock() = now;
    }

    fn check_not_replaced(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let is_replaced = self.replaced.as_mut().poll(cx).is_ready();
        if is_replaced { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_not_replaced(cx)?;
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
        self.check_not_replaced(cx)?;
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
