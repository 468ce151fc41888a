//! Transport configuration and limits.

use crate::error::OpenError;
use crate::hello::PeerInfo;
use crate::id::ClusterName;
use crate::identity::Identity;
use crate::tls::PROTOCOL_VERSION;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The settings needed to open a transport.
#[derive(Debug, Clone)]
pub struct TransportConfig {
    /// The identity of this node.
    pub identity: Identity,
    /// The name of the cluster. Nodes with another cluster name are refused even if they have the key.
    pub cluster: ClusterName,
    /// The id of this start of the node. Must never be reused.
    pub incarnation: u64,
    /// The node's start time by its own clock, in Unix milliseconds.
    pub started_ms: u64,
    /// The address at which peers can dial this node. Port 0 means the port that the socket is bound to.
    pub advertise: SocketAddr,
    /// The socket and clocks that the transport uses.
    pub binding: Binding,
    /// Timeouts and resource limits.
    pub limits: Limits,
    /// The protocol version to use: [`PROTOCOL_VERSION`], unless a test simulates an older or newer node.
    pub protocol_version: u16,
}

impl TransportConfig {
    /// Creates a configuration with the default limits and the current protocol version.
    #[must_use]
    pub fn new(identity: Identity, cluster: ClusterName, advertise: SocketAddr, binding: Binding) -> Self {
        TransportConfig {
            identity,
            cluster,
            incarnation: 0,
            started_ms: 0,
            advertise,
            binding,
            limits: Limits::default(),
            protocol_version: PROTOCOL_VERSION,
        }
    }

    /// Sets the node's incarnation and start time (Unix milliseconds).
    #[must_use]
    pub fn started(mut self, incarnation: u64, started_ms: u64) -> Self {
        self.incarnation = incarnation;
        self.started_ms = started_ms;
        self
    }

    pub(crate) fn info(&self, port: u16) -> PeerInfo {
        let mut addr = self.advertise;
        if addr.port() == 0 {
            addr.set_port(port);
        }
        let node = self.identity.node().clone();
        PeerInfo { node, incarnation: self.incarnation, started_ms: self.started_ms, addr }
    }
}

/// The socket and clocks that a transport runs on.
#[derive(Clone)]
pub enum Binding {
    /// A UDP socket bound to this address, with the system clock.
    Udp(SocketAddr),
    /// A custom socket, runtime and clocks, such as those of a simulator.
    Custom {
        /// The socket that sends and receives datagrams.
        socket: Arc<dyn quinn::AsyncUdpSocket>,
        /// The source of timers and the current time. Its `spawn` is not used: tasks run on tokio, where the
        /// transport can cancel them.
        runtime: Arc<dyn quinn::Runtime>,
        /// The clock used to check certificate validity.
        tls_time: Arc<dyn rustls::time_provider::TimeProvider>,
        /// The clock that quinn uses to check address validation tokens.
        quinn_time: Arc<dyn quinn::TimeSource>,
    },
}

impl fmt::Debug for Binding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Binding::Udp(addr) => f.debug_tuple("Udp").field(addr).finish(),
            Binding::Custom { socket, .. } => {
                f.debug_struct("Custom").field("socket", socket).finish_non_exhaustive()
            }
        }
    }
}

/// Timeouts and resource limits. The defaults suit a cluster of servers in one or a few data centres.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Timeout for a dial, including the peer's admission decision. Default 5 s.
    pub dial_timeout: Duration,
    /// Timeout for an incoming handshake, including this node's admission decision. Default 5 s.
    pub handshake_timeout: Duration,
    /// A connection is closed after receiving nothing for this long. Default 10 s; at most one day.
    pub idle_timeout: Duration,
    /// Interval between keep-alives on an idle connection. Keep it well below `idle_timeout`. Default 3 s.
    pub keep_alive: Duration,
    /// An incoming request or gossip message is dropped after making no progress for this long. Default 30 s.
    pub read_timeout: Duration,
    /// Maximum number of incoming handshakes in progress. Further attempts are ignored until the peer
    /// retries. Default 64.
    pub handshakes_in_flight: usize,
    /// Maximum number of connected peers. Further peers are refused. Default 1024.
    pub peers: usize,
    /// Maximum number of requests and channels that one peer may have open to this node. The same limit
    /// applies to each kind of [streamed](crate::Peer::request_streamed) request. Default 1024.
    pub streams_per_peer: u32,
    /// Maximum number of channels that one peer may have open to this node. Default 8.
    pub channels_per_peer: usize,
    /// Maximum total bytes of one peer's requests that are being received or served. Must fit at least one
    /// frame. Default 64 MiB.
    pub request_bytes_per_peer: usize,
    /// Maximum number of gossip messages in flight to one peer that are too large for a datagram. Further
    /// ones are dropped. Default 4.
    pub gossip_streams: usize,
    /// Flow control window in bytes. It limits the large messages in flight to a peer and, capped at 2 MiB, is
    /// the receive window of each stream. A connection's send window is 1.5 times this size, and its receive
    /// window twice. Default 8 MiB.
    pub window_bytes: u32,
    /// Size of the UDP socket's kernel buffer in each direction. Default 4 MB.
    pub socket_buffer_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            dial_timeout: Duration::from_secs(5),
            handshake_timeout: Duration::from_secs(5),
            idle_timeout: Duration::from_secs(10),
            keep_alive: Duration::from_secs(3),
            read_timeout: Duration::from_secs(30),
            handshakes_in_flight: 64,
            peers: 1024,
            streams_per_peer: 1024,
            channels_per_peer: 8,
            request_bytes_per_peer: 64 << 20,
            gossip_streams: 4,
            window_bytes: 8 << 20,
            socket_buffer_bytes: 4_000_000,
        }
    }
}

impl Limits {
    pub(crate) fn check(&self) -> Result<(), OpenError> {
        let limits = |text| Err(OpenError::Limits(text));
        if self.idle_timeout.is_zero() || self.idle_timeout > Duration::from_secs(86_400) {
            return limits("idle_timeout must be above 0 and at most one day");
        }
        if self.keep_alive >= self.idle_timeout {
            return limits("keep_alive must be below idle_timeout");
        }
        if self.request_bytes_per_peer < crate::frame::MAX_BODY_BYTES || self.request_bytes_per_peer > 1 << 31
        {
            return limits("request_bytes_per_peer must be between 16 MiB and 2 GiB");
        }
        if self.window_bytes < 64 << 10 || self.window_bytes > 1 << 30 {
            return limits("window_bytes must be between 64 KiB and 1 GiB");
        }
        if self.handshakes_in_flight == 0 || self.peers == 0 || self.streams_per_peer == 0 {
            return limits("handshakes_in_flight, peers and streams_per_peer must be above 0");
        }
        Ok(())
    }
}
