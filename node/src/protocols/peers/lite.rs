//! Keeps dead and slow [lite nodes](crate::base::lite) from delaying the other nodes.

use std::net::SocketAddr;
use std::time::Duration;

use rumour_transport::Peer;
use tokio::time::sleep;

use super::{Peers, Probe, Rpc};
use crate::base::lite::is_lite;
use crate::base::timeouts::LAG_LIMIT;

/// The wait before each probe. Even a request to a silent peer has this long to be sent.
const PROBE_PAUSE: Duration = Duration::from_millis(50);
/// Long enough for the owners to repair each other, and to remove the tombstones that a peer has held back.
const BAN_TIME: Duration = Duration::from_secs(20);

impl Peers {
    /// Awaits a peer's `answer`. Returns `None` if the peer is lite and does not answer probes in time.
    pub(crate) async fn unless_silent<T>(&self, peer: &Peer, answer: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            answer = answer => Some(answer),
            () = Box::pin(self.await_silence(peer)), if is_lite(peer.info().incarnation) => None,
        }
    }

    async fn await_silence(&self, peer: &Peer) {
        let incarnation = peer.info().incarnation;
        let patience = LAG_LIMIT + 3 * peer.min_rtt();
        sleep(PROBE_PAUSE).await;
        while !self.silent.is_running(incarnation) && Probe.send(peer, patience).await.is_ok() {
            sleep(PROBE_PAUSE).await;
        }
        let peer = peer.clone();
        self.silent.spawn(self, incarnation, async move {
            while peer.is_open() && Probe.send(&peer, patience).await.is_err() {
                sleep(PROBE_PAUSE).await;
            }
        });
    }

    /// Disconnects a lite peer, and returns once it may connect again. The future must not be cancelled.
    pub(crate) async fn ban(&self, peer: &Peer) {
        tracing::warn!(peer = %peer.node(), "disconnecting a slow node of weight 0, which holds back tombstones");
        self.banned.lock().insert(peer.info().incarnation, peer.info().addr);
        peer.close("the node of weight 0 is too slow");
        sleep(BAN_TIME).await;
        self.banned.lock().remove(&peer.info().incarnation);
    }

    pub(crate) fn is_banned(&self, incarnation: u64) -> bool {
        self.banned.lock().contains_key(&incarnation)
    }

    pub(crate) fn is_banned_at(&self, addr: SocketAddr) -> bool {
        self.banned.lock().values().any(|banned| *banned == addr)
    }
}
