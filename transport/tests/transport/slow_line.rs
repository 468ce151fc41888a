//! Tests on links with little bandwidth.

use super::memory::{Line, Memory};
use bytes::Bytes;
use rumour_transport::contract::Network;
use rumour_transport::{
    BoxFuture, ClusterKey, ClusterName, Congestion, FrameReceiver, FrameSender, Handler, Identity,
    NetworkOptions, Peer, PeerInfo, Refusal, RequestError, RequestRefused, Transport, TransportConfig,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const STALL: Duration = Duration::from_secs(2);
const LARGE_BYTES: usize = 2 << 20;
const ECHO: u8 = 0;
const DOWNLOAD: u8 = 1;
const HANG: u8 = 2;

struct Server;

impl Handler for Server {
    fn admit(&self, _peer: PeerInfo) -> BoxFuture<'static, Result<(), Refusal>> {
        Box::pin(async { Ok(()) })
    }

    fn connected(&self, _peer: Peer) {}

    fn disconnected(&self, _peer: PeerInfo, _reason: String) {}

    fn gossip(&self, _from: PeerInfo, _body: Bytes) {}

    fn request(
        &self,
        _from: PeerInfo,
        kind: u8,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, RequestRefused>> {
        Box::pin(async move {
            match kind {
                ECHO => Ok(body),
                DOWNLOAD => Ok(large()),
                _ => std::future::pending().await,
            }
        })
    }

    fn channel(&self, _from: PeerInfo, mut tx: FrameSender, _rx: FrameReceiver) {
        tokio::spawn(async move { while tx.send(0, vec![0; 10_000].into()).await.is_ok() {} });
    }
}

fn large() -> Bytes {
    vec![0; LARGE_BYTES].into()
}

/// Connects two nodes over 4 Mbit/s with a round trip of 100 ms.
async fn connect(congestion: Congestion) -> (Transport, Transport, Peer) {
    let network = Memory::with(Line {
        delay: Duration::from_millis(50),
        time_per_byte: Duration::from_micros(2),
        datagram_bytes_max: 1_500,
        ..Line::default()
    });
    let open = async |place, name: &str| {
        let (binding, addr) = network.endpoint(place).await;
        let key = ClusterKey::from_bytes([1; ClusterKey::BYTES]);
        let identity =
            Identity::from_cluster_key(&key, &name.parse().expect("a name"), 1).expect("an identity");
        let mut config = TransportConfig::new(identity, ClusterName::default(), addr, binding).started(1, 1);
        config.limits.read_timeout = STALL;
        let options = NetworkOptions::default().congestion(congestion);
        Transport::open_with(config, options, Arc::new(Server)).expect("the transport opens")
    };
    let a = open(0, "a").await;
    let b = open(1, "b").await;
    let peer = a.dial(b.info().addr).await.expect("a connection");
    (a, b, peer)
}

#[tokio::test(start_paused = true)]
async fn transfer_outlasts_its_timeouts_while_it_makes_progress() {
    for congestion in [Congestion::Cubic, Congestion::Bbr] {
        let (_a, _b, peer) = connect(congestion).await;
        assert_eq!(peer.bulk_moved_at(), None);
        let began = Instant::now();
        let reply = peer.transfer(ECHO, large(), STALL).await;
        assert_eq!(reply.map(|reply| reply.len()), Ok(LARGE_BYTES), "{congestion}");
        assert!(began.elapsed() > 4 * STALL);
        assert_eq!(peer.bulk_moved_at(), Some(Instant::now()));
    }
}

#[tokio::test(start_paused = true)]
async fn transfer_fails_soon_after_the_peer_dies() {
    for (kind, body) in [(ECHO, large()), (DOWNLOAD, Bytes::new())] {
        let (_a, b, peer) = connect(Congestion::Cubic).await;
        let transfer = tokio::spawn(async move { peer.transfer(kind, body, STALL).await });
        sleep(STALL).await;
        b.abort();
        let outcome = timeout(2 * STALL, transfer).await.unwrap().unwrap();
        assert_eq!(outcome.err(), Some(RequestError::Timeout { sent: true }));
    }
}

#[tokio::test(start_paused = true)]
async fn bulk_replies_channels_and_small_requests_share_the_link() {
    let (_a, _b, peer) = connect(Congestion::Cubic).await;
    let mut downloads = JoinSet::new();
    for _ in 0..10 {
        let peer = peer.clone();
        downloads.spawn(async move { peer.transfer(DOWNLOAD, Bytes::new(), 2 * STALL).await });
    }
    let (_tx, mut rx) = peer.open_channel().await.unwrap();
    for _ in 0..10 {
        peer.request(ECHO, Bytes::new(), STALL).await.unwrap();
        peer.request_streamed(ECHO, Bytes::new(), STALL).await.unwrap();
        timeout(STALL, rx.recv()).await.unwrap().unwrap();
    }
    let unanswered = timeout(2 * STALL, peer.transfer(HANG, Bytes::new(), STALL)).await.unwrap();
    assert_eq!(unanswered, Err(RequestError::Timeout { sent: true }), "other traffic is not its progress");

    let first = downloads.join_next().await.unwrap().unwrap();
    assert_eq!(first.map(|reply| reply.len()), Ok(LARGE_BYTES), "queued replies do not time out");
}
