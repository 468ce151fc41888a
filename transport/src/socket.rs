//! The UDP socket beneath QUIC: opens OS sockets, and wraps any socket to count, filter and shut down
//! traffic.
//!
//! The filtering rules are in `datagram`.

use crate::datagram::{Addresses, Looks, can_open, looks};
use crate::error::OpenError;
use crate::stats::{Counters, Reason, add};
use parking_lot::RwLock;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Runtime, UdpPoller};
use socket2::{Domain, Protocol, Socket, Type};
use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use tokio::time::Instant;

/// The maximum number of buffers per read if the kernel can merge datagrams (GRO). The kernel may then write 64 KiB to
/// each buffer, and written pages stay resident. Over time, bursts would touch all of quinn's 32 buffers, or 2 MiB.
const MERGED_READS_LIMIT: usize = 8;

/// Opens a UDP socket on `addr` with send and receive buffers of `buffer_bytes` each. Warns if the kernel
/// grants less.
pub(crate) fn open_udp(
    addr: SocketAddr,
    buffer_bytes: usize,
    runtime: &dyn Runtime,
) -> Result<Arc<dyn AsyncUdpSocket>, OpenError> {
    let bind = |source| OpenError::Bind { addr, source };
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP)).map_err(bind)?;
    if addr.is_ipv6() && addr.ip().is_unspecified() {
        // Some systems have no dual-stack sockets. The socket then serves only IPv6, as the address requests.
        let _ = socket.set_only_v6(false);
    }
    for (what, sysctl, given) in [
        (
            "receive",
            "net.core.rmem_max",
            socket.set_recv_buffer_size(buffer_bytes).and_then(|()| socket.recv_buffer_size()),
        ),
        (
            "send",
            "net.core.wmem_max",
            socket.set_send_buffer_size(buffer_bytes).and_then(|()| socket.send_buffer_size()),
        ),
    ] {
        // Linux reports twice what it grants, to account for its own bookkeeping.
        let given = given.map_or(0, |bytes| if cfg!(target_os = "linux") { bytes / 2 } else { bytes });
        if given < buffer_bytes {
            let limit =
                if cfg!(target_os = "linux") { sysctl } else { "the system's limit on socket buffers" };
            tracing::warn!(
                wanted_bytes = buffer_bytes,
                given_bytes = given,
                "the kernel clamps the UDP {what} buffer, which costs throughput: raise {limit}"
            );
        }
    }
    socket.bind(&addr.into()).map_err(bind)?;
    socket.set_nonblocking(true).map_err(OpenError::Socket)?;
    runtime.wrap_udp_socket(socket.into()).map_err(OpenError::Socket)
}

/// A socket wrapper that counts traffic, drops non-QUIC datagrams before quinn can respond, and can be shut
/// immediately.
pub(crate) struct CountingSocket {
    /// The wrapped socket. `None` after shutdown, so that the port is released even while handles remain.
    inner: RwLock<Option<Arc<dyn AsyncUdpSocket>>>,
    local_addr: SocketAddr,
    max_receive_segments: usize,
    may_fragment: bool,
    /// Whether a send found the socket's buffer full. Writability is polled only in that case.
    full: AtomicBool,
    counters: Arc<Counters>,
    addresses: Arc<Addresses>,
}

impl CountingSocket {
    pub(crate) fn new(
        inner: Arc<dyn AsyncUdpSocket>,
        counters: Arc<Counters>,
        addresses: Arc<Addresses>,
    ) -> io::Result<Arc<Self>> {
        Ok(Arc::new(CountingSocket {
            local_addr: inner.local_addr()?,
            max_receive_segments: inner.max_receive_segments(),
            may_fragment: inner.may_fragment(),
            inner: RwLock::new(Some(inner)),
            full: AtomicBool::new(false),
            counters,
            addresses,
        }))
    }

    /// Stops sending and receiving, and releases the port.
    pub(crate) fn shut(&self) {
        let inner = self.inner.write().take();
        drop(inner);
    }

    /// Removes from `buffer` the datagrams that must not reach QUIC; returns how many bytes are left.
    fn filter(&self, buffer: &mut [u8], meta: &RecvMeta, now: Instant) -> usize {
        let filled = meta.len.min(buffer.len());
        let stride = if meta.stride == 0 { filled } else { meta.stride };
        let mut from = 0;
        let mut kept = 0;
        let known = self.addresses.know(meta.addr, now);
        while from < filled {
            let to = filled.min(from + stride);
            add(&self.counters.datagrams_in, 1);
            let datagram = &buffer[from..to];
            let pass = match looks(datagram) {
                Looks::Malformed => false,
                Looks::Initial => known || can_open(datagram),
                Looks::Established => {
                    if !known {
                        // Pass the datagram on anyway, so that quinn notifies the sender that its connection
                        // is gone.
                        self.counters.refuse(
                            Reason::StrayDatagram,
                            meta.addr,
                            "a datagram from an address without a connection",
                        );
                    }
                    true
                }
            };
            if pass {
                // All datagrams in a buffer except the last have the same length, so the kept ones stay
                // aligned.
                buffer.copy_within(from..to, kept);
                kept += to - from;
            } else {
                self.counters.refuse(
                    Reason::MalformedDatagram,
                    meta.addr,
                    "a datagram that is not QUIC version 1",
                );
            }
            from = to;
        }
        add(&self.counters.bytes_in, filled);
        kept
    }
}

impl AsyncUdpSocket for CountingSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller { socket: self, waiting: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let inner = self.inner.read();
        let Some(inner) = inner.as_ref() else {
            return Ok(());
        };
        let sent = inner.try_send(transmit);
        match &sent {
            Ok(()) => {
                let bytes = transmit.contents.len();
                let datagrams = transmit.segment_size.map_or(1, |segment| bytes.div_ceil(segment.max(1)));
                add(&self.counters.datagrams_out, datagrams);
                add(&self.counters.bytes_out, bytes);
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.full.store(true, Ordering::Release);
            }
            Err(_) => {}
        }
        sent
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let inner = self.inner.read();
        let Some(inner) = inner.as_ref() else {
            return Poll::Pending;
        };
        let batch = if self.max_receive_segments > 1 { MERGED_READS_LIMIT } else { usize::MAX };
        let batch = batch.min(bufs.len()).min(meta.len());
        let count = ready!(inner.poll_recv(cx, &mut bufs[..batch], &mut meta[..batch]))?;
        let now = Instant::now();
        for (buffer, meta) in bufs.iter_mut().zip(meta).take(count) {
            // A length of zero tells quinn that there is nothing in this buffer.
            meta.len = self.filter(buffer, meta, now);
        }
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local_addr)
    }

    fn max_transmit_segments(&self) -> usize {
        // This value is not cached, because it drops to 1 once the network card rejects a batch.
        self.inner.read().as_ref().map_or(1, |inner| inner.max_transmit_segments())
    }

    fn max_receive_segments(&self) -> usize {
        self.max_receive_segments
    }

    fn may_fragment(&self) -> bool {
        self.may_fragment
    }
}

impl fmt::Debug for CountingSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CountingSocket").field("local_addr", &self.local_addr).finish_non_exhaustive()
    }
}

/// Waits until the socket is writable. Holds the inner socket's poller only while waiting.
#[derive(Debug)]
struct Poller {
    socket: Arc<CountingSocket>,
    waiting: Option<Pin<Box<dyn UdpPoller>>>,
}

impl UdpPoller for Poller {
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.socket.full.load(Ordering::Acquire) {
            this.waiting = None;
            return Poll::Ready(Ok(()));
        }
        let Some(inner) = this.socket.inner.read().clone() else {
            this.waiting = None;
            return Poll::Pending;
        };
        let waiting = this.waiting.get_or_insert_with(|| inner.create_io_poller());
        let writable = ready!(waiting.as_mut().poll_writable(cx));
        this.waiting = None;
        this.socket.full.store(false, Ordering::Release);
        Poll::Ready(writable)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::time::Duration;
    use tokio::time::timeout;

    #[tokio::test]
    async fn a_burst_arrives_whole_through_the_first_buffers() {
        const BURST: usize = quinn::udp::BATCH_SIZE;
        let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
        let inner = open_udp(loopback, 128 * 1024, &quinn::TokioRuntime).unwrap();
        let socket = CountingSocket::new(inner, Arc::default(), Arc::default()).unwrap();
        let sender = std::net::UdpSocket::bind(loopback).unwrap();
        for _ in 0..BURST {
            sender.send_to(&[1; 100], socket.local_addr).unwrap();
        }

        let mut buffers = [[0; 100]; BURST];
        let mut received = 0;
        while received < BURST {
            let mut slices = buffers.each_mut().map(|buffer| IoSliceMut::new(buffer));
            let mut meta = [RecvMeta::default(); BURST];
            let read = poll_fn(|cx| socket.poll_recv(cx, &mut slices, &mut meta));
            received += timeout(Duration::from_secs(10), read).await.unwrap().unwrap();
        }
        let touched = buffers.iter().filter(|buffer| **buffer != [0; 100]).count();
        let merged_bytes_max = if socket.max_receive_segments > 1 { 64 * 1024 } else { 2 * 1024 };
        assert!(touched * merged_bytes_max <= 512 * 1024, "{touched} buffers were written");
    }
}
