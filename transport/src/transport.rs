//! A node's network endpoint: opening, dialing, peer lookup and closing.

use crate::accept::accept;
use crate::config::{Binding, Limits, TransportConfig};
use crate::connection::StreamCredit;
use crate::datagram::Addresses;
use crate::dial::dial;
use crate::error::{DialError, IdentityError, OpenError};
use crate::handler::Handler;
use crate::hello::PeerInfo;
use crate::id::NodeId;
use crate::identity::Identity;
use crate::links::Links;
use crate::options::NetworkOptions;
use crate::peer::{Peer, close_code};
use crate::pending_dials::Dialing;
use crate::shared::Shared;
use crate::socket::{CountingSocket, open_udp};
use crate::stats::{Counters, Stats};
use crate::tasks::{Tasks, TrackedRuntime};
use crate::tls::{Protocols, Tls};
use parking_lot::Mutex;
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{AsyncUdpSocket, Endpoint, EndpointConfig, Runtime, VarInt};
use quinn_proto::HashedConnectionIdGenerator;
use rustls::time_provider::TimeProvider;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// An endpoint on one UDP port, together with its connections. Cheap to clone.
///
/// Dropping the last clone stops the transport like [`abort`](Self::abort). Use [`close`](Self::close) to
/// notify peers first.
#[derive(Clone)]
pub struct Transport(Arc<Owner>);

/// Stops the transport when dropped. Only user handles hold it, never the transport's own tasks.
struct Owner(Arc<Shared>);

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// Maximum time that closing waits for close frames to be sent.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Within that limit, a connection has this time and this many round trips to close.
const CLOSE_TIME_MIN: Duration = Duration::from_millis(300);
const CLOSE_ROUND_TRIPS: u32 = 10;

impl Transport {
    /// Opens the endpoint and starts accepting connections. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// On error, no tasks are left running.
    pub fn open(config: TransportConfig, handler: Arc<dyn Handler>) -> Result<Transport, OpenError> {
        Self::open_with(config, NetworkOptions::default(), handler)
    }

    /// Like [`open`](Self::open), with options for the network.
    ///
    /// # Errors
    /// On error, no tasks are left running.
    pub fn open_with(
        config: TransportConfig,
        options: NetworkOptions,
        handler: Arc<dyn Handler>,
    ) -> Result<Transport, OpenError> {
        config.limits.check()?;
        let (counters, addresses, tasks) = <(Arc<Counters>, Arc<Addresses>, Tasks)>::default();
        let bound = bind(&config.binding, config.limits.socket_buffer_bytes, &tasks)?;
        let protocols = Protocols::new(&config.cluster, config.protocol_version);
        let tls = Tls::new(&config.identity, protocols, bound.tls_time)?;
        let socket = CountingSocket::new(bound.socket, counters.clone(), addresses.clone())
            .map_err(OpenError::Socket)?;
        let port = socket.local_addr().map_err(OpenError::Socket)?.port();

        let streams = Arc::new(stream_config(&config.limits, options));
        let server = server_config(tls.server()?.0, &streams, &config);
        let endpoint = Endpoint::new_with_abstract_socket(
            endpoint_config(&config.identity),
            Some(server.clone()),
            socket.clone(),
            bound.runtime,
        )
        .map_err(OpenError::Socket)?;
        // Do not store the binding, because it would keep the socket open after shutdown.
        let own = config.info(port);
        let limits = config.limits;
        let shared = Arc::new(Shared {
            links: Links::new(own.node.clone(), limits.peers, limits.dial_timeout),
            handshakes: Arc::new(Semaphore::new(limits.handshakes_in_flight)),
            streams,
            dialing: Dialing::default(),
            ended: CancellationToken::new(),
            handler: Mutex::new(Some(handler)),
            own,
            server,
            endpoint,
            socket,
            tls,
            addresses,
            counters,
            tasks,
            limits,
        });
        shared.tasks.spawn(accept(shared.clone()));
        Ok(Transport(Arc::new(Owner(shared))))
    }

    /// Returns the peer at `addr`, dialing it if it is not connected. Concurrent dials to one address are
    /// serialized.
    ///
    /// # Errors
    /// The error reports which side refused and why. A failed dial leaves no state behind. Cancel-safe.
    pub async fn dial(&self, addr: SocketAddr) -> Result<Peer, DialError> {
        dial(self.shared(), addr).await
    }

    /// Uses `identity` for new connections. Existing connections stay open, unless `identity` does not trust
    /// the peer's CA.
    ///
    /// # Errors
    /// Fails, keeping the old identity, if `identity` belongs to another node or has a different digest
    /// secret.
    pub fn renew(&self, identity: &Identity) -> Result<(), IdentityError> {
        let tls = &self.shared().tls;
        tls.renew(identity)?;
        self.peers().iter().for_each(|peer| tls.check_trust(peer));
        Ok(())
    }

    /// Returns the open connection to `node`, if there is one.
    #[must_use]
    pub fn peer(&self, node: &NodeId) -> Option<Peer> {
        self.shared().links.get(node)
    }

    /// Returns all open connections, sorted by node name.
    #[must_use]
    pub fn peers(&self) -> Vec<Peer> {
        self.shared().links.all()
    }

    /// Returns the open connection to the peer whose remote or advertised address is `addr`.
    #[must_use]
    pub fn peer_at(&self, addr: SocketAddr) -> Option<Peer> {
        self.shared().links.at(addr)
    }

    /// Returns the information that this node advertises to peers, with the port that was actually bound.
    #[must_use]
    pub fn info(&self) -> &PeerInfo {
        &self.shared().own
    }

    /// Returns the address that the socket is bound to.
    ///
    /// # Errors
    /// Never fails in practice, because the address is read when the socket is opened.
    pub fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.shared().socket.local_addr()
    }

    /// Returns a snapshot of the counters.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.shared().counters.snapshot(self.shared().links.len())
    }

    /// Returns the number of connections in memory. A closed one keeps its buffers until its last [`Peer`] is dropped.
    #[must_use]
    pub fn held_connections(&self) -> u64 {
        self.shared().counters.held_connections.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Closes all connections gracefully, then stops the transport. Takes at most two seconds.
    ///
    /// The handler is notified of each disconnection that completes within that time.
    pub async fn close(&self) {
        let shared = self.shared();
        shared.endpoint.set_server_config(None);
        // Only established connections are awaited. An unanswered dial would take the whole timeout to drain.
        let mut drain_time = CLOSE_TIME_MIN;
        for peer in shared.links.all() {
            drain_time = drain_time.max(CLOSE_TIME_MIN + CLOSE_ROUND_TRIPS * peer.rtt());
            peer.close_with(close_code::LEAVING, "the node is closing");
        }
        shared.endpoint.close(close_code::LEAVING, b"the node is closing");
        let _ = tokio::time::timeout(drain_time.min(CLOSE_TIMEOUT), shared.endpoint.wait_idle()).await;
        shared.end();
    }

    /// Stops the transport immediately, as a crash would: aborts all tasks, sends nothing more and releases
    /// the port.
    pub fn abort(&self) {
        self.shared().end();
    }

    fn shared(&self) -> &Arc<Shared> {
        &self.0.0
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport").field("own", &self.shared().own).finish_non_exhaustive()
    }
}

/// The socket, runtime and clock of an opened binding.
pub(crate) struct Bound {
    pub(crate) socket: Arc<dyn AsyncUdpSocket>,
    pub(crate) runtime: Arc<dyn Runtime>,
    /// The clock for certificate checks. `None` selects the system clock.
    pub(crate) tls_time: Option<Arc<dyn TimeProvider>>,
}

pub(crate) fn bind(binding: &Binding, buffer_bytes: usize, tasks: &Tasks) -> Result<Bound, OpenError> {
    let tracked = |inner| Arc::new(TrackedRuntime { inner, tasks: tasks.clone() });
    Ok(match binding {
        Binding::Udp(addr) => {
            let runtime = tracked(Arc::new(quinn::TokioRuntime));
            let socket = open_udp(*addr, buffer_bytes, &*runtime)?;
            Bound { socket, runtime, tls_time: None }
        }
        Binding::Custom { socket, runtime, tls_time, .. } => Bound {
            socket: socket.clone(),
            runtime: tracked(runtime.clone()),
            tls_time: Some(tls_time.clone()),
        },
    })
}

/// Builds the endpoint configuration. Connection IDs and reset tokens use a secret that survives restarts, so
/// a restarted node can reset its peers' old connections and they need not wait for the idle timeout.
fn endpoint_config(identity: &Identity) -> EndpointConfig {
    let secret = identity.reset_secret();
    let mut config = EndpointConfig::new(Arc::new(ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &secret)));
    let key = secret.iter().take(8).fold(0, |key, byte| key << 8 | u64::from(*byte));
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(key)));
    config.supported_versions(vec![1]);
    // With the fixed bit always set, checking that bit alone rejects half of all random datagrams.
    config.grease_quic_bit(false);
    let accepted = config.max_udp_payload_size(DATAGRAM_BYTES_MAX);
    debug_assert!(accepted.is_ok(), "it is more than the 1,200 bytes that QUIC demands");
    config
}

fn server_config(
    tls: Arc<QuicServerConfig>,
    streams: &Arc<quinn::TransportConfig>,
    config: &TransportConfig,
) -> quinn::ServerConfig {
    let mut server = quinn::ServerConfig::with_crypto(tls);
    server.transport_config(streams.clone());
    // Nodes do not migrate. A peer whose address changes must dial again.
    server.migration(false);
    server.max_incoming(QUEUED_MAX);
    server.incoming_buffer_size(16 << 10);
    server.incoming_buffer_size_total(1 << 20);
    if let Binding::Custom { quinn_time, .. } = &config.binding {
        server.time_source(quinn_time.clone());
    }
    server
}

/// Maximum number of incoming connections waiting to be accepted. quinn refuses further ones itself, without
/// counting them. The handshake limits apply once a connection leaves this queue.
const QUEUED_MAX: usize = 512;

/// Maximum datagram size, even on networks that carry more (loopback, jumbo frames). quinn sends up to ten
/// datagrams per system call, and larger ones would exceed the kernel's limit of 64 KiB per call.
pub(crate) const DATAGRAM_BYTES_MAX: u16 = 6_400;

/// Maximum number of incoming gossip streams per peer: several times as many as a rumour node opens.
const GOSSIP_STREAMS_MAX: u32 = 64;

/// Maximum receive window of one stream. quinn closes a connection when a stream has more than 1,024 gaps.
/// Each gap takes a lost and a received datagram of at least 1,150 bytes each, so this window cannot hold
/// that many. Transfers that need a larger window on a high-latency link use several streams.
pub(crate) const STREAM_WINDOW_BYTES_MAX: u32 = 2 << 20;

fn stream_config(limits: &Limits, options: NetworkOptions) -> quinn::TransportConfig {
    let mut config = quinn::TransportConfig::default();
    let mut discovery = quinn::MtuDiscoveryConfig::default();
    discovery.upper_bound(DATAGRAM_BYTES_MAX);
    let idle_ms = u32::try_from(limits.idle_timeout.as_millis()).unwrap_or(u32::MAX);
    config
        .max_idle_timeout(Some(VarInt::from_u32(idle_ms).into()))
        .keep_alive_interval(Some(limits.keep_alive))
        .max_concurrent_bidi_streams(VarInt::from_u32(StreamCredit::initial(limits.streams_per_peer)))
        .max_concurrent_uni_streams(VarInt::from_u32(GOSSIP_STREAMS_MAX))
        .stream_receive_window(VarInt::from_u32(limits.window_bytes.min(STREAM_WINDOW_BYTES_MAX)))
        .receive_window(VarInt::from_u32(limits.window_bytes.saturating_mul(2).min(1 << 30)))
        // Bulk messages take at most `window_bytes`. The rest is for channels and small messages.
        .send_window(u64::from(limits.window_bytes) * 3 / 2)
        .mtu_discovery_config(Some(discovery));
    options.apply(&mut config);
    config
}
