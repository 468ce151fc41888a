//! Fetches keys that other nodes own from the first owner that answers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt, OptionFuture};
use futures_util::stream::{FuturesUnordered, StreamExt};
use rand::seq::SliceRandom;
use rumour_transport::{NodeId, Peer};
use smallvec::SmallVec;
use tokio::time::{Instant, timeout_at};

use super::{
    Fetched, Given, RECHECK_INTERVAL, ReadKey, ReadService, TRANSFER_GRACE, Wanted, is_transferring,
};
use crate::base::timeouts::REPLY_TIMEOUT;
use crate::cluster::gossip::MemberState;
use crate::cluster::slot::slot_of;
use crate::protocols::reads::search::{KeySources, Search};

/// The node that was asked, the requested keys, and its answer, if any.
type Answered = (NodeId, Vec<Bytes>, Option<Given>);

/// The updates that this node has forwarded to owners, which its fetches must not overtake.
pub(crate) trait ForwardedUpdates: Send + Sync {
    /// Makes a search begin with the owners that have executed this node's updates of the keys' slots.
    fn prefer_updated_owners(&self, search: &mut Search, now: Instant);

    /// Returns a future that must complete before `source` is asked for these keys, if it may lack updates of them.
    fn await_updates_at(self: Arc<Self>, source: &NodeId, keys: &[Bytes]) -> Option<BoxFuture<'static, ()>>;
}

impl ReadService {
    pub(crate) fn follow_updates(&self, updates: Weak<dyn ForwardedUpdates>) {
        self.forwarded.get_or_init(|| updates);
    }

    fn forwarded(&self) -> Option<Arc<dyn ForwardedUpdates>> {
        self.forwarded.get()?.upgrade()
    }

    /// Fetches these keys from other nodes and merges them. One owner's answer is enough if that owner serves
    /// the slot. If no such owner is reachable, all peers are asked, because any of them may have accepted
    /// writes in place of the owners. The combined answers of all reachable owners count as complete. Also
    /// returns the keys that the answering owner may have evicted.
    pub(super) async fn fetch_from_owners(
        self: &Arc<Self>,
        keys: BTreeSet<Bytes>,
        wanted: Wanted,
        deadline: Instant,
    ) -> (Fetched, BTreeSet<Bytes>) {
        let is_large = |key: &Bytes| wanted == Wanted::Small && self.is_large(key);
        let (large, keys) = keys.into_iter().partition(is_large);
        let mut fetched = Fetched { large, ..Fetched::default() };
        let ask = |source, keys| self.fetch_from_node(source, keys, wanted, deadline);
        let mut evicted = BTreeSet::new();
        let take = |(source, keys, given), search: &mut Search| {
            self.record_answer(&source, keys, given, search, &mut fetched, &mut evicted);
        };
        let ended = self.run_search(self.search(keys), deadline, ask, take).await;
        for (key, in_doubt) in ended {
            let ended = if in_doubt { &mut fetched.unsure } else { &mut fetched.absent };
            ended.insert(key);
        }
        (fetched, evicted)
    }

    /// Sends the requests that `search` chooses until it is over. Returns the unresolved keys, each with
    /// whether a node that did not answer might have resolved it.
    pub(crate) async fn run_search<A, Asked: Future<Output = A>>(
        &self,
        mut search: Search,
        mut deadline: Instant,
        ask: impl Fn(NodeId, Vec<Bytes>) -> Asked,
        mut take: impl FnMut(A, &mut Search),
    ) -> Vec<(Bytes, bool)> {
        let limit = deadline + TRANSFER_GRACE;
        let has_transfer = |node: &NodeId| {
            self.peers.by_name(node).is_some_and(|peer| is_transferring(&peer, REPLY_TIMEOUT))
        };
        let mut asked_nodes = SmallVec::<NodeId, 2>::new();
        let mut asking = FuturesUnordered::new();
        let mut ended = Vec::new();
        loop {
            let next = search.next(&mut self.paces.lock(), Instant::now());
            ended.extend(next.ended);
            asked_nodes.extend(next.questions.keys().cloned());
            asking.extend(next.questions.into_iter().map(|(source, keys)| {
                let updated = self.forwarded().and_then(|updates| updates.await_updates_at(&source, &keys));
                let asked = ask(source, keys);
                OptionFuture::from(updated).then(|_| asked)
            }));
            if search.is_over() {
                return ended;
            }
            let until = search.next_wakeup().map_or(deadline, |at| at.min(deadline));
            match timeout_at(until, asking.next()).await {
                Ok(Some(answered)) => take(answered, &mut search),
                Ok(None) => {}
                Err(_) if Instant::now() < deadline => {}
                Err(_) if deadline < limit && asked_nodes.iter().any(has_transfer) => {
                    deadline = Instant::now() + RECHECK_INTERVAL;
                }
                Err(_) => {
                    ended.extend(search.into_keys().map(|key| (key, true)));
                    return ended;
                }
            }
        }
    }

    /// Returns whether a foreign key was recently found to be large, and this node has no copy with writes
    /// that an owner may lack.
    pub(crate) fn is_large(&self, key: &[u8]) -> bool {
        let store = &self.replica.store;
        self.large.lock().contains(store.position(key).hash, Instant::now()) && store.version(key).is_none()
    }

    /// Records that an owner did not answer. Its state of the keys counts as unknown unless it is down.
    pub(crate) fn record_no_answer(&self, source: &NodeId, keys: &[Bytes], search: &mut Search) {
        let state = self.peers.view.lock().state(source);
        let is_within_reach = state.is_some_and(|state| state != MemberState::Down);
        keys.iter().for_each(|key| search.unanswered(source, key, is_within_reach));
    }

    fn record_answer(
        &self,
        source: &NodeId,
        keys: Vec<Bytes>,
        given: Option<Given>,
        search: &mut Search,
        fetched: &mut Fetched,
        evicted: &mut BTreeSet<Bytes>,
    ) {
        let Some(given) = given else {
            return self.record_no_answer(source, &keys, search);
        };
        for (key, held) in keys.into_iter().zip(given.held) {
            let store = &self.replica.store;
            if !search.answered(source, &key, held.whole) || !held.whole {
                continue;
            }
            if held.is_omitted {
                self.large.lock().note(store.position(&key).hash, Instant::now());
                fetched.large.insert(key);
                continue;
            }
            match (held.version, store.version(&key)) {
                (None, _) if held.doubts.is_some() => drop(evicted.insert(key)),
                (None, None) => drop(fetched.absent.insert(key)),
                (theirs, ours) if theirs == ours => {
                    fetched.copies.extend(ours.map(|ours| (key, ours)));
                }
                // This node has writes that the owner lacks. Replication is delivering them.
                _ => {}
            }
        }
    }

    pub(crate) fn search(&self, keys: BTreeSet<Bytes>) -> Search {
        let connected = self.peers.connected();
        let behind =
            Vec::from_iter(connected.iter().map(Peer::node).filter(|node| self.may_lack_writes(node)));
        let mut by_slot: BTreeMap<u16, KeySources> = BTreeMap::new();
        {
            let mut rng = self.peers.rng.lock();
            let cluster = self.replica.cluster.lock();
            let mut everybody: Vec<&Peer> =
                connected.iter().filter(|peer| cluster.is_met(peer.node())).collect();
            everybody.shuffle(&mut *rng);
            for slot in keys.iter().map(|key| slot_of(key)) {
                by_slot.entry(slot).or_insert_with(|| {
                    let (mut owners, counting) = cluster.sources(slot);
                    owners.truncate(counting);
                    owners.retain(|owner| *owner != self.peers.me.node);
                    owners.sort_by_key(|owner| behind.contains(&owner));
                    let others = everybody.iter().map(|peer| peer.node());
                    let others = others.filter(|node| !owners.contains(node)).cloned().collect();
                    let out_of_sight = cluster.has_unknown_holder(slot);
                    KeySources { owners, others, out_of_sight }
                });
            }
        }
        let paces = self.paces.lock();
        let now = Instant::now();
        let mut search = Search::default();
        for key in keys {
            let sources = by_slot.get(&slot_of(&key)).cloned().unwrap_or_default();
            search.add(key, sources, &paces, now);
        }
        drop(paces);
        if let Some(updates) = self.forwarded() {
            updates.prefer_updated_owners(&mut search, now);
        }
        search
    }

    async fn fetch_from_node(
        self: &Arc<Self>,
        source: NodeId,
        keys: Vec<Bytes>,
        wanted: Wanted,
        deadline: Instant,
    ) -> Answered {
        let Some(peer) = self.peers.by_name(&source) else {
            return (source, keys, None);
        };
        let asked_at = Instant::now();
        let located = ReadKey::locate_all(&self.replica.store, &keys);
        let given = self.fetch_batched(&peer, &located, wanted, deadline).await;
        match given {
            Ok(given) => {
                self.paces.lock().answered(&source, asked_at.elapsed());
                (source, keys, Some(given))
            }
            Err(error) => {
                tracing::debug!(peer = %source, %error, "a peer did not return the requested keys");
                (source, keys, None)
            }
        }
    }
}
