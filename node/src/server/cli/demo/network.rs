//! Partitions without a firewall: each node's UDP socket drops the datagrams for other sides.

use std::collections::BTreeMap;
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::RwLock;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Runtime, StdSystemTime, TokioRuntime, UdpPoller};
use rumour_transport::{Binding, Limits};
use rustls::time_provider::DefaultTimeProvider;
use socket2::SockRef;

/// The links between the nodes. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct Network {
    /// The side of each address that was cut off. All other addresses form one more side.
    sides: Arc<RwLock<BTreeMap<SocketAddr, u64>>>,
}

impl Network {
    /// Moves these addresses to a new side.
    pub(super) fn partition(&self, addrs: impl Iterator<Item = SocketAddr>) {
        let mut sides = self.sides.write();
        let side = sides.values().max().map_or(0, |last| last + 1);
        sides.extend(addrs.map(|addr| (addr, side)));
    }

    pub(super) fn heal(&self) {
        self.sides.write().clear();
    }

    pub(super) fn connects(&self, from: SocketAddr, to: SocketAddr) -> bool {
        let sides = self.sides.read();
        sides.get(&from) == sides.get(&to)
    }

    pub(super) fn bind(&self, addr: SocketAddr) -> io::Result<Binding> {
        let socket = UdpSocket::bind(addr)?;
        socket.set_nonblocking(true)?;
        // A smaller buffer only costs throughput.
        let _ = SockRef::from(&socket).set_recv_buffer_size(Limits::default().socket_buffer_bytes);
        let inner = TokioRuntime.wrap_udp_socket(socket)?;
        Ok(Binding::Custom {
            socket: Arc::new(FilteredSocket { inner, addr, network: self.clone() }),
            runtime: Arc::new(TokioRuntime),
            tls_time: Arc::new(DefaultTimeProvider),
            quinn_time: Arc::new(StdSystemTime),
        })
    }
}

#[derive(Debug)]
struct FilteredSocket {
    inner: Arc<dyn AsyncUdpSocket>,
    addr: SocketAddr,
    network: Network,
}

impl AsyncUdpSocket for FilteredSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.inner.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let is_connected = self.network.connects(self.addr, transmit.destination);
        if is_connected { self.inner.try_send(transmit) } else { Ok(()) }
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.inner.poll_recv(cx, bufs, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.addr)
    }

    fn max_transmit_segments(&self) -> usize {
        self.inner.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.inner.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.inner.may_fragment()
    }
}
