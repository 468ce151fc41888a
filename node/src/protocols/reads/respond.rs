//! Answers read requests from peers.

use std::collections::BTreeMap;
use std::sync::Arc;

use rumour_crdt::Stamp;
use rumour_crdt::reconcile::Position;
use rumour_transport::{NodeId, PeerInfo, RequestRefused};
use smallvec::SmallVec;
use tokio::time::timeout;

use super::positions::Positions;
use super::{
    KEYS_LIMIT, PositionsReply, PositionsRequest, ReadReply, ReadRequest, ReadService, ReplierKeyState,
    RequestedKey, Wanted,
};
use crate::base::fault_points::Limit;
use crate::base::lite::is_lite;
use crate::base::timeouts::REPLY_TIMEOUT;
use crate::cluster::configuration::ConfigProgress;
use crate::cluster::gossip::MemberState;
use crate::protocols::peers::{Serve, unavailable};
use crate::replica::Replica;
use crate::replica::outbox::AckTracker;
use crate::replica::store::{Copies, Found, PREFETCH_LIMIT};

/// No more entries are added to a reply once it holds this many bytes. A larger entry is sent by replication.
const REPLY_BYTES_LIMIT: usize = 1024 * 1024;
/// Maximum size of an entry that is sent when only [small](Wanted::Small) entries are wanted. Sending this
/// much costs about as much as a few round trips.
const SMALL_BYTES: usize = 64 * 1024;

/// Takes the index and the position of a requested key. Returns its version if the reply has its positions, which
/// replace its entry.
type AddPositions<'a> = &'a mut (dyn FnMut(usize, Position) -> Option<u64> + Send);

/// Answers a peer's read request. Waits until the peer has received the entries that are too large for the
/// reply.
async fn answer(
    service: &ReadService,
    peer: &PeerInfo,
    request: &ReadRequest,
    add_positions: AddPositions<'_>,
) -> Result<ReadReply, &'static str> {
    let replica = &service.replica;
    let tracker = Arc::<AckTracker>::default();
    let mut reply = give(replica, &peer.node, request, &tracker, add_positions)?;
    if tracker.has_changes() {
        let patience = replica.clock.timeouts.message_age_limit;
        tokio::select! {
            biased;
            () = tracker.held_by(peer.incarnation) => {}
            () = Box::pin(service.await_send_stall(&tracker, patience)) => {
                return Err("entries too large for a reply stopped arriving");
            }
        }
    }
    if !reply.entries.is_empty() {
        let keys = Vec::from_iter(reply.entries.iter().map(|(key, _)| &key[..]));
        await_units(replica, &keys, peer).await?;
    }
    if replica.remover().has_left_behind(rumour_crdt::ActorId::new(peer.incarnation)) {
        // The peer's own copy may be a deleted one, which a miss here would not replace.
        reply.progress.caught_up = None;
    }
    // Read the progress last, so that writes accepted after the reply are acknowledged with at least this
    // progress.
    reply.progress =
        ConfigProgress { caught_up: reply.progress.caught_up, ..replica.cluster.lock().progress() };
    Ok(reply)
}

/// Waits until a crash of this node would not leave only that part of a unit which these keys show to `peer`.
pub(super) async fn await_units(
    replica: &Replica,
    keys: &[&[u8]],
    peer: &PeerInfo,
) -> Result<(), &'static str> {
    let delivered = timeout(REPLY_TIMEOUT, replica.await_units_of(keys, &peer.node)).await;
    delivered.map_err(|_| "a transaction on the keys was not replicated in time")
}

/// Builds the reply to a peer's read request. Entries that do not fit are queued for replication, and
/// `tracker` is notified when the peer has them.
fn give(
    replica: &Replica,
    peer: &NodeId,
    request: &ReadRequest,
    tracker: &Arc<AckTracker>,
    add_positions: AddPositions<'_>,
) -> Result<ReadReply, &'static str> {
    replica.follow(request.clock, Stamp::ZERO);
    let mut reply = ReadReply {
        clock: replica.clock.send_time(),
        entries: Vec::new(),
        large: Vec::new(),
        held: Vec::with_capacity(request.keys.len().min(KEYS_LIMIT)),
        progress: replica.cluster.lock().progress(),
        evicted: BTreeMap::new(),
    };
    let mut bytes = 0;
    let mut located = SmallVec::<Position, PREFETCH_LIMIT>::new();
    let whole_bytes = replica.fanout.whole_entry_bytes().min(REPLY_BYTES_LIMIT);
    let bytes_limit = replica.store.fault_points().limit(Limit::ReadReplyBytes, REPLY_BYTES_LIMIT);
    for (index, RequestedKey { key, held: theirs }) in request.keys.iter().take(KEYS_LIMIT).enumerate() {
        if bytes >= bytes_limit {
            break;
        }
        if index.is_multiple_of(PREFETCH_LIMIT) {
            let next = request.keys[index..].iter().take(PREFETCH_LIMIT);
            located = next.map(|asked| replica.store.position(&asked.key)).collect();
            replica.store.prefetch_at(&located);
        }
        let at = located[index % PREFETCH_LIMIT];
        // This node may stand in for unreachable owners.
        if replica.store.slots.is_foreign_slot(at.slot) {
            replica.store_unstored_of(std::slice::from_ref(key));
        }
        if let Some(version) = add_positions(index, at) {
            reply.held.push(ReplierKeyState { version: Some(version), whole: true });
            continue;
        }
        let mut version = replica.store.version_at(at);
        let mut whole = replica.store.slots.serves_slot(at.slot.into());
        if theirs.is_some() && *theirs == version {
            reply.held.push(ReplierKeyState { version, whole });
            continue;
        }
        let given = reply.entries.len();
        // Send large entries too if the peer holds part of the key, or if this node's copy may be incomplete.
        let only_small = request.wanted == Wanted::Small && theirs.is_none() && whole;
        let limit = if only_small { whole_bytes.min(SMALL_BYTES) } else { whole_bytes };
        let found = match version {
            Some(_) => replica.store.entries_at(at, limit, replica.clock.due_ms(), &mut Copies::default()),
            None => Found::Entries(Vec::new()),
        };
        let is_too_large = matches!(&found, Found::TooLarge(held) if held.contains(key));
        match found {
            Found::Entries(held) => {
                // Until a joining node knows what its peers have evicted, it may mistake deltas for complete
                // keys.
                let has_fragments = replica.phase.state() == MemberState::Joining
                    && replica.store.evicts_any()
                    && reply.progress.caught_up.is_none();
                for (key, entry) in held.into_iter().filter(|(held, _)| held == key) {
                    if has_fragments && entry.contents().is_some() {
                        // The key is withheld, so this answer must not count as a miss.
                        whole = false;
                        continue;
                    }
                    bytes += key.len() + entry.payload_bytes();
                    reply.entries.push((key, entry));
                }
            }
            Found::TooLarge(_) if is_too_large && only_small => reply.large.push(key.clone()),
            Found::TooLarge(_) if is_too_large => {
                if !replica.fanout.enqueue_for(peer, key, Some(tracker)) {
                    // The entry will not be sent, so the peer must ask another owner.
                    return Err("there is no room to queue entries too large for a reply");
                }
            }
            Found::TooLarge(_) | Found::OnDisk(_) => {}
        }
        match reply.entries.get(given) {
            Some((_, entry)) => version = Some(entry.version()),
            None if is_too_large => {}
            None => {
                version = None;
                if let Some(doubts) = replica.store.doubts_about(key) {
                    bytes += doubts.iter().map(|doubt| doubt.write.writes.heap_bytes()).sum::<usize>();
                    reply.evicted.insert(reply.held.len() as u32, doubts);
                }
            }
        }
        reply.held.push(ReplierKeyState { version, whole });
    }
    Ok(reply)
}

impl ReadService {
    async fn respond(
        &self,
        from: &PeerInfo,
        mut request: ReadRequest,
        add_positions: AddPositions<'_>,
    ) -> Result<ReadReply, RequestRefused> {
        let replica = &self.replica;
        let store = &self.replica.store;
        let _pinned = replica.load_for_peer(&mut request.keys, |asked| store.position(&asked.key)).await;
        self.invalidation.send_before_reply(from).await?;
        let keys = request.keys.iter().map(|asked| &asked.key[..]);
        replica.subscriptions.lock().track(from.incarnation, keys);
        let mut reply = answer(self, from, &request, add_positions).await.map_err(unavailable)?;
        self.peers.unmark_reply(from, reply.entries.iter_mut().map(|(_, entry)| entry));
        self.peers.reduce_doubts(from, reply.evicted.values_mut().flatten());
        if !is_lite(from.incarnation) {
            let absent = reply.evicted.keys().filter_map(|index| request.keys.get(*index as usize));
            absent.for_each(|asked| store.note_asked_for(&asked.key));
        }
        Ok(reply)
    }
}

impl Serve<ReadRequest> for ReadService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        request: ReadRequest,
    ) -> Result<ReadReply, RequestRefused> {
        self.respond(from, request, &mut |_, _| None).await
    }
}

impl Serve<PositionsRequest> for ReadService {
    async fn serve(
        self: &Arc<Self>,
        from: &PeerInfo,
        PositionsRequest { read, large }: PositionsRequest,
    ) -> Result<PositionsReply, RequestRefused> {
        let is_connected = self.connected_writers();
        let mut positions = Vec::new();
        let mut add = |index: usize, at: Position| {
            large.binary_search(&(index as u32)).ok()?;
            let (version, of_key) = Positions::of(&self.replica, at, &is_connected)?;
            positions.push((index as u32, of_key));
            Some(version)
        };
        let read = self.respond(from, read, &mut add).await?;
        Ok(PositionsReply { read, positions })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::engine::testing::engine_at;

    #[test]
    fn small_read_omits_large_keys_unless_peer_holds_part() {
        let replica = engine_at(1, 1_000_000);
        for (key, bytes) in [("small", SMALL_BYTES / 2), ("large", 2 * SMALL_BYTES)] {
            replica.engine().set_plain(key, vec![b'x'; bytes]);
        }
        let peer = "peer".parse().expect("a name");
        let ask = |wanted, held| {
            let keys = ["small", "large"].map(|key| RequestedKey { key: key.into(), held }).to_vec();
            let request = ReadRequest { clock: replica.clock.send_time(), keys, wanted };
            let reply = give(&replica, &peer, &request, &Arc::default(), &mut |_, _| None)
                .expect("it has all of them");
            let given = reply.entries.into_iter().map(|(key, _)| key).collect::<Vec<Bytes>>();
            (given, reply.large)
        };
        let both = ["small", "large"].map(Bytes::from).to_vec();
        assert_eq!(ask(Wanted::Small, None), (vec!["small".into()], vec!["large".into()]));
        assert_eq!(ask(Wanted::Small, Some(1)), (both.clone(), Vec::new()), "it has changes of its own");
        assert_eq!(ask(Wanted::Latest, None), (both, Vec::new()));
    }
}
