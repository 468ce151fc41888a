//! Runs chitchat over the node's own connections. Its messages travel as the transport's gossip, so only
//! peers with a cluster certificate take part.
//!
//! chitchat validates little of what it decodes, so `check` validates each message first.

mod check;
mod stale;

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use chitchat::transport::{Socket, Transport};
use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, ChitchatMessage, Deserializable,
    FailureDetectorConfig, NodeState, Serializable,
};
use rumour_transport::{NodeId, PeerInfo, Process};
use tokio::sync::mpsc;
use tokio::time::Instant;

use self::stale::StaleIncarnations;
use super::redis_addr::RedisAddr;
use super::view::{Reported, Seen};
use crate::base::counters::Counters;
use crate::base::lock_order::Mutex;

/// The failure detector's threshold: roughly the number of mean heartbeat intervals of silence after which a
/// node counts as dead.
const PHI_THRESHOLD: f64 = 5.0;

/// How long gossip remembers an incarnation after its death.
const DEAD_INCARNATION_RETENTION: Duration = Duration::from_secs(600);

const KEY_STATE: &str = "state";
const KEY_STARTED: &str = "started";
const KEY_REDIS: &str = "redis";
const KEY_SENTINEL: &str = "sentinel";
/// The address of the peer port, if it has changed since the start.
const KEY_ADDR: &str = "addr";

/// A callback that sends a gossip message to the peer at an address. It must not block, and may drop the
/// message.
pub(crate) type SendGossip = Arc<dyn Fn(SocketAddr, Bytes) + Send + Sync>;

/// Returns the key-value pairs that a node gossips about itself.
pub(crate) fn facts(reported: Reported, started_ms: u64) -> Vec<(String, String)> {
    let state = match reported {
        Reported::Joining => "joining",
        Reported::Ready => "ready",
        Reported::Stopping => "stopping",
        Reported::Leaving => "leaving",
    };
    vec![(KEY_STATE.into(), state.into()), (KEY_STARTED.into(), started_ms.to_string())]
}

/// Publishes the addresses of this node's peer, Redis and Sentinel ports. Publishing an unchanged address is a no-op.
pub(crate) fn publish_addrs(
    chitchat: &mut Chitchat,
    peers: SocketAddr,
    [redis, sentinel]: [Option<&RedisAddr>; 2],
) {
    if peers != chitchat.self_chitchat_id().gossip_advertise_addr
        || chitchat.self_node_state().contains_key(KEY_ADDR)
    {
        chitchat.self_node_state().set(KEY_ADDR, peers);
    }
    for (key, addr) in [(KEY_REDIS, redis), (KEY_SENTINEL, sentinel)] {
        if let Some(addr) = addr {
            chitchat.self_node_state().set(key, addr.to_gossip());
        }
    }
}

/// Returns the ID of a node in gossip.
fn id_of(node: &PeerInfo) -> ChitchatId {
    ChitchatId::new(node.node.to_string(), node.incarnation, node.addr)
}

/// Returns the size in bytes of chitchat's digest, which lists every incarnation that it remembers. The
/// digest and the changes must fit in one message of 65,507 bytes.
pub(crate) fn digest_bytes(chitchat: &Chitchat) -> usize {
    /// The size of a heartbeat and two versions.
    const PROGRESS_BYTES: usize = 24;
    chitchat.node_states().keys().map(|id| id.serialized_len() + PROGRESS_BYTES).sum()
}

/// Returns chitchat's settings. They have no seeds: the node dials those itself, and chitchat gossips with
/// the connected peers.
pub(crate) fn gossip_config(me: &PeerInfo, cluster: &str, interval: Duration) -> ChitchatConfig {
    ChitchatConfig {
        chitchat_id: id_of(me),
        cluster_id: cluster.to_owned(),
        gossip_interval: interval,
        listen_addr: me.addr,
        seed_nodes: Vec::new(),
        failure_detector_config: FailureDetectorConfig {
            initial_interval: interval * 2,
            // Users notice slow detection. False positives are cheap, since a suspect is neither removed nor
            // skipped.
            phi_threshold: PHI_THRESHOLD,
            // Each incarnation has its own chitchat ID, so dead ones must not accumulate in the digest.
            dead_node_grace_period: DEAD_INCARNATION_RETENTION,
            ..FailureDetectorConfig::default()
        },
        marked_for_deletion_grace_period: Duration::from_secs(3600),
        catchup_callback: None,
        extra_liveness_predicate: None,
    }
}

/// Returns the gossip state of every node, including this one. Nodes with invalid names are skipped, and
/// invalid facts get defaults.
pub(crate) fn read_members(chitchat: &Chitchat) -> Vec<Seen> {
    let alive: BTreeSet<&ChitchatId> = chitchat.live_nodes().collect();
    let mut seen = Vec::new();
    for (id, state) in chitchat.node_states() {
        let Ok(node) = id.node_id.parse::<NodeId>() else { continue };
        let reported = match state.get(KEY_STATE) {
            Some("ready") => Reported::Ready,
            Some("stopping") => Reported::Stopping,
            Some("leaving") => Reported::Leaving,
            _ => Reported::Joining,
        };
        let started_ms = state.get(KEY_STARTED).and_then(|text| text.parse().ok()).unwrap_or(0);
        let info =
            PeerInfo { node, incarnation: id.generation_id, started_ms, addr: id.gossip_advertise_addr };
        let [redis, sentinel] =
            [KEY_REDIS, KEY_SENTINEL].map(|key| state.get(key).and_then(RedisAddr::from_gossip));
        let addr = state.get(KEY_ADDR).and_then(|text| text.parse().ok()).unwrap_or(info.addr);
        seen.push(Seen { info, addr, alive: alive.contains(id), reported, redis, sentinel });
    }
    seen
}

/// The chitchat transport, backed by a send callback and a channel of incoming messages.
pub(crate) struct GossipTransport {
    parts: Mutex<Option<GossipSocket>>,
    chitchat: SharedState,
}

/// The state of chitchat, which exists only after the socket has been opened.
type SharedState = Arc<OnceLock<Arc<tokio::sync::Mutex<Chitchat>>>>;

struct GossipSocket {
    send: SendGossip,
    incoming: mpsc::Receiver<(SocketAddr, Bytes)>,
    counters: Arc<Counters>,
    me: ChitchatId,
    chitchat: SharedState,
    process: Process,
    stale: StaleIncarnations,
}

impl GossipTransport {
    pub(crate) fn new(
        me: &PeerInfo,
        send: SendGossip,
        incoming: mpsc::Receiver<(SocketAddr, Bytes)>,
        counters: Arc<Counters>,
    ) -> Self {
        let chitchat = SharedState::default();
        let me = id_of(me);
        let process = Process::current();
        let stale = StaleIncarnations::default();
        let socket =
            GossipSocket { send, incoming, counters, me, chitchat: chitchat.clone(), process, stale };
        Self { parts: Mutex::new(Some(socket)), chitchat }
    }

    /// Starts chitchat on this transport.
    pub(crate) async fn spawn(
        self,
        config: ChitchatConfig,
        facts: Vec<(String, String)>,
    ) -> anyhow::Result<ChitchatHandle> {
        let handle = chitchat::spawn_chitchat(config, facts, &self).await?;
        self.chitchat.get_or_init(|| handle.chitchat());
        Ok(handle)
    }
}

impl GossipSocket {
    /// Decodes a message. chitchat handles it before it receives the next, so `known` is up to date.
    fn decode(&self, body: &[u8], known: &Chitchat) -> anyhow::Result<ChitchatMessage> {
        let own_version = known.node_state(&self.me).map_or(0, NodeState::max_version);
        check::check(body, &self.me, own_version)?;
        let limited = check::limit_incarnations(body, known)?;
        ChitchatMessage::deserialize(&mut &limited[..])
    }
}

#[async_trait]
impl Transport for GossipTransport {
    async fn open(&self, _listen: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let socket = self.parts.lock().take().ok_or_else(|| anyhow::anyhow!("gossip is already open"))?;
        Ok(Box::new(socket))
    }
}

#[async_trait]
impl Socket for GossipSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        // The library spawns its task itself, so this is where a simulated pause stops it.
        poll_fn(|context| self.process.poll(context, |_| Poll::Ready(()))).await;
        let message = message.serialize_to_vec();
        if !check::is_empty_ack(&message) {
            let message = check::mark_stale(&message, &self.stale).unwrap_or(message);
            (self.send)(to, message.into());
        }
        Ok(())
    }

    /// Fails only when the node stops, because an error here ends gossip permanently.
    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        loop {
            let (from, body) =
                self.incoming.recv().await.ok_or_else(|| anyhow::anyhow!("the node has stopped"))?;
            // Gossip tolerates the loss of a message that arrives while it starts.
            let Some(chitchat) = self.chitchat.get() else { continue };
            let known = chitchat.lock().await;
            let heartbeats = known.node_states().iter().map(|(id, state)| (id, u64::from(state.heartbeat())));
            self.stale.handle_heartbeats(heartbeats, Instant::now());
            match self.decode(&body, &known) {
                Ok(message) => return Ok((from, message)),
                Err(error) => {
                    self.counters.refused_messages.add(1);
                    tracing::debug!(%from, %error, "refused a gossip message");
                }
            }
        }
    }
}

/// Encodes a gossip SYN whose digest lists each incarnation with `heartbeat`.
#[cfg(test)]
pub(crate) fn encode_syn(cluster: &str, incarnations: &[ChitchatId], heartbeat: u64) -> Bytes {
    let mut syn = vec![0x53, 0xB0, 0, 0];
    u16::try_from(incarnations.len()).expect("the digest is short").serialize(&mut syn);
    for id in incarnations {
        id.serialize(&mut syn);
        [heartbeat, 0, 0].iter().for_each(|number| number.serialize(&mut syn));
    }
    cluster.to_owned().serialize(&mut syn);
    syn.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ack_without_changes_is_recognized() {
        assert!(check::is_empty_ack(&ChitchatMessage::Ack { delta: Default::default() }.serialize_to_vec()));
    }

    #[tokio::test(start_paused = true)]
    async fn real_chitchat_exchange_passes_validation() {
        let me = |name: &str, port| PeerInfo {
            node: name.parse().expect("a name"),
            incarnation: 7,
            started_ms: 1,
            addr: SocketAddr::from(([10, 0, 0, 1], port)),
        };
        let redis_of = |me: &PeerInfo| RedisAddr::listening(me.addr, me.addr.ip());
        let (to_b, from_a) = mpsc::channel(16);
        let (to_a, from_b) = mpsc::channel(16);
        let (a, b) = (me("a", 1), me("b", 2));
        let mut handles = Vec::new();
        for (me, peer, out, incoming) in [(&a, &b, to_b, from_b), (&b, &a, to_a, from_a)] {
            let from = me.addr;
            let receiver = id_of(peer);
            let send: SendGossip = Arc::new(move |_to, body: Bytes| {
                check::check(&body, &receiver, 0).expect("honest messages pass");
                let _ = out.try_send((from, body));
            });
            let transport = GossipTransport::new(me, send, incoming, Arc::default());
            let config = gossip_config(me, "test", Duration::from_millis(20));
            let facts = facts(Reported::Ready, me.started_ms);
            let handle = transport.spawn(config, facts).await.expect("gossip starts");
            handle
                .with_chitchat(|chitchat| publish_addrs(chitchat, me.addr, [Some(&redis_of(me)), None]))
                .await;
            handle.gossip(peer.addr).expect("gossip runs");
            handles.push(handle);
        }
        let ready = async {
            loop {
                tokio::time::sleep(Duration::from_millis(20)).await;
                let seen = handles[0].with_chitchat(|chitchat| read_members(chitchat)).await;
                let is_known = |seen: &Seen| {
                    seen.alive && seen.reported == Reported::Ready && seen.redis == Some(redis_of(&b))
                };
                if seen.iter().any(|seen| seen.info == b && is_known(seen)) {
                    return;
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(10), ready).await.expect("a sees b alive and ready");
    }

    #[tokio::test]
    async fn digests_that_are_valid_one_by_one_do_not_overflow_together() {
        let addr = SocketAddr::from(([10, 0, 0, 1], 1));
        let me = PeerInfo { node: "me".parse().expect("a name"), incarnation: 0, started_ms: 1, addr };
        let id = |number: u64| ChitchatId::new(format!("n{number:0>50}"), number, addr);
        let (sender, incoming) = mpsc::channel(4);
        for round in 1..=4_u64 {
            // Each message lists 500 new incarnations, and then one that all of them list.
            let listed: Vec<_> = (round * 500..(round + 1) * 500).chain([1]).map(id).collect();
            sender.try_send((addr, encode_syn("test", &listed, round))).expect("there is room");
        }
        drop(sender);
        let counters = Arc::<Counters>::default();
        let transport = GossipTransport::new(&me, Arc::new(|_, _| ()), incoming, counters.clone());
        let config = gossip_config(&me, "test", Duration::from_secs(1));
        let handle = transport.spawn(config, Vec::new()).await.expect("gossip starts");
        let ended = handle.termination_watcher().await.expect_err("the channel is closed");
        assert_eq!(
            (ended.to_string().as_str(), counters.refused_messages.get()),
            ("the node has stopped", 0)
        );
        let (state, limit) = (handle.chitchat(), check::DIGEST_BYTES_LIMIT);
        let state = state.lock().await;
        assert!((limit - 100..limit).contains(&digest_bytes(&state)));
        let heartbeat = state.node_state(&id(1)).map(|known| u64::from(known.heartbeat()));
        assert_eq!(heartbeat, Some(4), "a known member is still heard");
    }
}
