//! Dispatches the transport's connections, requests and channels to the parts of the node that handle them.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, Weak};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::ActorId;
use rumour_transport::{
    BoxFuture, FrameReceiver, FrameSender, Handler, Peer, PeerInfo, Refusal, RefusalCode, RequestRefused,
};
use tokio::time::Instant;

use super::Runtime;
use crate::base::lite::is_lite;
use crate::base::timeouts::LAG_LIMIT;
use crate::base::worker;
use crate::protocols::peers::{Probe, Rpc, malformed, unavailable};
use crate::protocols::replication;

/// How long the incarnation that holds a contested name has to answer a probe.
const PROBE_TIMEOUT: Duration = LAG_LIMIT.saturating_mul(6);

/// Gossip digest size above which new nodes are refused: about 600 incarnations. Beyond 65,000 bytes gossip
/// would fail on all nodes at once. The margin allows for nodes that peers admit concurrently.
const GOSSIP_BYTES_LIMIT: usize = 45_000;

/// Lite nodes are refused sooner, so that their starts leave room for those of the owners.
const LITE_GOSSIP_BYTES_LIMIT: usize = 40_000;

/// The node's transport handler. Holds a weak reference because the node owns the transport.
#[derive(Default)]
pub(super) struct Inbox {
    runtime: OnceLock<Weak<Runtime>>,
    arrivals: Arc<replication::Arrivals>,
}

impl Inbox {
    pub(super) fn connect(&self, runtime: &Arc<Runtime>) {
        // Set once, right after the transport opened.
        let _ = self.runtime.set(Arc::downgrade(runtime));
    }

    fn runtime(&self) -> Option<Arc<Runtime>> {
        self.runtime.get()?.upgrade().filter(|runtime| !runtime.peers.stop.is_cancelled())
    }
}

impl Handler for Inbox {
    fn admit(&self, peer: PeerInfo) -> BoxFuture<'static, Result<(), Refusal>> {
        let runtime = self.runtime();
        Box::pin(async move {
            match runtime {
                Some(runtime) => runtime.admit(peer).await,
                None => Err(Refusal::new(RefusalCode::Leaving, "this node is not running")),
            }
        })
    }

    fn connected(&self, peer: Peer) {
        if let Some(runtime) = self.runtime() {
            if !is_lite(peer.info().incarnation) {
                runtime.replica.store.comparisons().distrust_recall_filter();
            }
            runtime.peer_connected(&peer);
        }
    }

    fn disconnected(&self, peer: PeerInfo, reason: String) {
        if let Some(runtime) = self.runtime() {
            tracing::debug!(peer = %peer.node, reason, "disconnected");
            runtime.services.reads.disconnected(&peer.node);
            runtime.services.forwarding.handle_disconnected(&peer.node);
            runtime.replica.cluster.lock().lost(&peer.node, peer.incarnation);
            runtime.replica.loading.granted.gone(peer.incarnation);
            if !is_lite(peer.incarnation) {
                runtime.services.tracking.handle_missed_notices();
            }
            let clock = runtime.replica.clock.send_time();
            runtime.replica.progress().handle_lost_link(ActorId::new(peer.incarnation), clock);
            runtime.replica.apply_configuration(false);
            runtime.services.routing.handle_members_changed();
            runtime.services.pubsub.handle_disconnected(peer.incarnation);
            let events = runtime.peers.view.lock().disconnected(&peer, Instant::now());
            runtime.view_changed(events);
        }
    }

    fn gossip(&self, from: PeerInfo, body: Bytes) {
        if let Some(runtime) =
            self.runtime().filter(|runtime| runtime.peers.shares_addresses_with(&from.node))
        {
            // A full inbox drops the message, which gossip tolerates like packet loss.
            let _ = runtime.gossip_in.try_send((from.addr, body));
        }
    }

    fn request(
        &self,
        from: PeerInfo,
        kind: u8,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, RequestRefused>> {
        let runtime = self.runtime();
        Box::pin(worker::spawned(async move {
            let runtime = runtime.ok_or_else(|| malformed("this node is not running"))?;
            let mut answer = pin!(runtime.dispatch(&from, kind, body));
            // The transport drops its requests only some time after the node has stopped. They get no reply,
            // because a refusal would claim that they had no effect.
            let mut answer = poll_fn(|context| {
                if runtime.peers.stop.is_cancelled() {
                    return Poll::Pending;
                }
                answer.as_mut().poll(context)
            });
            if !Runtime::merges_entries(kind) {
                return answer.await;
            }
            let answer = runtime.peers.fences.guard(from.incarnation, Pin::new(&mut answer)).await;
            answer.unwrap_or_else(|| Err(unavailable("the primary has changed")))
        }))
    }

    fn is_brief(&self, kind: u8) -> bool {
        Runtime::is_brief(kind)
    }

    fn channel(&self, from: PeerInfo, tx: FrameSender, rx: FrameReceiver) {
        if let Some(runtime) = self.runtime().filter(|runtime| runtime.peers.is_met(&from.node)) {
            let replica = runtime.replica.clone();
            let lock = runtime.services.execution_lock.clone();
            let arrivals = self.arrivals.clone();
            let peers = runtime.peers.clone();
            runtime.peers.spawn(async move {
                let receive = pin!(replication::receive(&replica, &lock, &arrivals, &from, tx, rx));
                if peers.fences.guard(from.incarnation, receive).await.is_none() {
                    replica.units.forget(ActorId::new(from.incarnation));
                }
            });
        }
    }
}

impl Runtime {
    /// Decides whether a peer may connect. A name that a live node uses is refused.
    async fn admit(self: Arc<Self>, newcomer: PeerInfo) -> Result<(), Refusal> {
        if newcomer.node == self.me.node {
            self.watch_duplicate_name(newcomer.addr);
            return Err(Refusal::name_taken(self.me.clone()));
        }
        if self.peers.is_banned(newcomer.incarnation) {
            return Err(Refusal::new(
                RefusalCode::Full,
                "the node of weight 0 was too slow: check its link and load",
            ));
        }
        let is_known = self.peers.view.lock().incarnation(&newcomer.node) == Some(newcomer.incarnation);
        let limit = if is_lite(newcomer.incarnation) { LITE_GOSSIP_BYTES_LIMIT } else { GOSSIP_BYTES_LIMIT };
        if !is_known && self.gossip_bytes.load(Relaxed) > limit {
            tracing::warn!(name = %newcomer.node, "refused a node: the gossip state holds too many node incarnations");
            let text = "the cluster cannot track any more node starts: old ones expire within ten minutes";
            return Err(Refusal::new(RefusalCode::Full, text));
        }
        let holder = self.peers.view.lock().holder(&newcomer);
        let Some(holder) = holder else { return Ok(()) };
        if self.lives(&holder, &newcomer).await {
            tracing::warn!(name = %newcomer.node, holder = %holder.addr, newcomer = %newcomer.addr,
                "refused a node whose name is in use by a running node");
            return Err(Refusal::name_taken(holder));
        }
        Ok(())
    }

    /// Returns whether the incarnation that holds a name responds.
    async fn lives(&self, holder: &PeerInfo, newcomer: &PeerInfo) -> bool {
        let transport = &self.transport;
        let probe = async {
            if let Some(peer) = transport.peer(&holder.node)
                && peer.info().incarnation == holder.incarnation
            {
                return Probe.send(&peer, PROBE_TIMEOUT).await.is_ok();
            }
            // If both have the same address, dialing it would reach the newcomer.
            holder.addr != newcomer.addr
                && transport
                    .dial(holder.addr)
                    .await
                    .is_ok_and(|peer| peer.info().incarnation == holder.incarnation)
        };
        tokio::time::timeout(PROBE_TIMEOUT, probe).await.unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use chitchat::ChitchatId;
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::cluster::gossip::encode_syn;
    use crate::{ClusterKey, Node, Tuning};

    /// More incarnations than fit into one gossip message, which would stop gossip on all nodes at once.
    const STARTS: u64 = 1_000;
    const STARTS_AT_ONCE: u64 = 50;

    fn newcomer(number: u64) -> PeerInfo {
        let node = format!("n{number:0>50}").parse().expect("a name");
        PeerInfo { node, incarnation: number, started_ms: 1, addr: SocketAddr::from(([127, 0, 0, 1], 9)) }
    }

    #[tokio::test]
    async fn new_nodes_are_refused_before_gossip_digest_overflows() {
        let key = ClusterKey::generate().expect("there is chance");
        let launch = async |name: &str, seed: Option<SocketAddr>| {
            let node = Node::builder().name(name).cluster_key(key.clone()).listen("127.0.0.1:0");
            let node =
                node.tuning(Tuning { gossip_interval: Duration::from_millis(200), ..Tuning::default() });
            let node = seed.into_iter().fold(node, |node, seed| node.seed(seed.to_string()));
            let (config, environment) = node.finish().expect("it makes sense");
            Runtime::launch(config, environment).await.expect("it starts")
        };
        let first = launch("a", None).await;
        let second = launch("b", Some(first.me.addr)).await;
        let gossip = first.gossip.get().expect("it runs");
        let cluster = gossip.with_chitchat(|chitchat| chitchat.cluster_id().to_owned()).await;
        let id = |start: PeerInfo| ChitchatId::new(start.node.to_string(), start.incarnation, start.addr);
        let mut starts = (1..=STARTS).map(newcomer).map(id);
        while first.clone().admit(newcomer(0)).await.is_ok() {
            let some: Vec<ChitchatId> = starts.by_ref().take(STARTS_AT_ONCE as usize).collect();
            assert!(!some.is_empty(), "all were let in");
            let before = first.gossip_bytes.load(Relaxed);
            // Incarnations without a heartbeat would count as stale, and would not be passed on.
            let syn = encode_syn(&cluster, &some, 1);
            first.gossip_in.send((second.me.addr, syn)).await.expect("gossip runs");
            while first.gossip_bytes.load(Relaxed) == before {
                sleep(Duration::from_millis(1)).await;
            }
        }
        // Gossip still delivers all incarnations to the other node.
        let refused = async {
            loop {
                match second.clone().admit(newcomer(0)).await {
                    Err(refused) => return refused.code,
                    Ok(()) => sleep(Duration::from_millis(10)).await,
                }
            }
        };
        let refused = timeout(Duration::from_secs(20), refused).await;
        assert_eq!(refused, Ok(RefusalCode::Full));
    }
}
