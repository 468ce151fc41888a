//! One outbox per peer, and the signal that wakes its link.

mod append;
mod backlog;
mod marks;
mod rollback;
mod units;
mod unstored;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use bytes::Bytes;
use rumour_crdt::Hlc;
use rumour_transport::NodeId;
use tokio::sync::Notify;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::ack_tracker::AckTracker;
use super::peer::{Behind, LinkStep, Outbox, Priority, SendWindow};
use super::routing::Routing;
use crate::base::lock_order::{Mutex, RwLock, rank};
pub(crate) use backlog::HolderReach;

use crate::base::counters::Counters;
use crate::cluster::configuration::Routes;
use crate::cluster::slot::slot_of;

/// The number of counters of buffered records. Keys share them.
const BUFFERED_COUNTERS: usize = 4096;
/// The number of recently replaced keys that are remembered.
const REPLACED_KEYS: usize = 1024;

/// Distributes each local write to the outbox of every other node that holds the key.
pub(crate) struct Fanout {
    queues: RwLock<PeerQueues, rank::PeerQueues>,
    /// Copies of facts about `queues`, which every write needs.
    has_peers: AtomicBool,
    is_alone: AtomicBool,
    /// By key hash, the number of records that threads have buffered.
    buffered: Box<[AtomicU32]>,
    /// Fingerprints of keys that were recently replaced.
    replaced: Box<[AtomicU32]>,
    /// The bits of the time of the latest write that was logged without being stored, or zero.
    latest_unstored: AtomicU64,
    /// Held while such writes move from the logs into the store.
    storing: Mutex<(), rank::Storing>,
    keys_limit: usize,
    whole_entry_bytes: usize,
    counters: Arc<Counters>,
}

#[derive(Default)]
struct PeerQueues {
    by_node: BTreeMap<NodeId, Arc<PeerQueue>>,
    /// The peers that have joined and not left. They keep their queues while they are unreachable.
    members: BTreeSet<NodeId>,
    /// The slot routing, or `None` if every node holds every key.
    routing: Option<Routing>,
    /// A number that rises whenever the routing or the set of queues changes.
    routings: u64,
    /// The number of callers that need every foreign write to be stored.
    requiring_copies: usize,
    created: u32,
    /// The memory for all queues together, if it is limited.
    bytes_limit: Option<usize>,
}

/// One peer's outbox with the signal for its link.
pub(crate) struct PeerQueue {
    pub(crate) outbox: Mutex<Outbox, rank::Outbox>,
    pub(crate) wake: Notify,
    /// Distinguishes the queue from the node's others.
    number: u32,
    /// The latest sample of the time that an acknowledgement takes.
    delay_us: AtomicU32,
    /// The bits of [`Outbox::transit_from`], with which eviction judges most keys without the lock.
    transit_from: AtomicU64,
    /// Whether the peer owns nothing. Its log then has only the large keys that it reads.
    is_lite: AtomicBool,
}

/// The order in which peers are chosen for a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    delay_us: u32,
    number: u32,
}

impl Rank {
    const LAST: Self = Self { delay_us: u32::MAX, number: u32::MAX };
}

impl PeerQueue {
    pub(crate) fn set_lite(&self, is_lite: bool) {
        self.is_lite.store(is_lite, SeqCst);
    }

    /// Changes the outbox, and wakes its link if necessary.
    #[inline]
    pub(crate) fn change<R>(&self, change: impl FnOnce(&mut Outbox) -> R) -> R {
        let mut outbox = self.outbox.lock();
        let result = change(&mut outbox);
        let wakes = outbox.wakes();
        self.publish(&outbox);
        drop(outbox);
        if wakes {
            self.wake.notify_one();
        }
        result
    }

    /// Returns the next step of a link, which must ask after each of its own changes of the outbox.
    pub(crate) fn poll(&self, link: u64, window: SendWindow) -> LinkStep {
        let mut outbox = self.outbox.lock();
        self.publish(&outbox);
        outbox.poll(link, window)
    }

    fn publish(&self, outbox: &Outbox) {
        let bits = outbox.transit_from().bits();
        if self.transit_from.load(Relaxed) != bits {
            self.transit_from.store(bits, SeqCst);
        }
    }

    /// Samples the lag, and ranks the peer by it. Must be called regularly.
    pub(crate) fn sample(&self, now: Instant) {
        let mut outbox = self.outbox.lock();
        outbox.sample_lag(now);
        let delay_us = outbox.delay(now).and_then(|delay| u32::try_from(delay.as_micros()).ok());
        self.delay_us.store(delay_us.unwrap_or(u32::MAX), Relaxed);
    }

    #[inline]
    fn rank(&self) -> Rank {
        Rank { delay_us: self.delay_us.load(Relaxed), number: self.number }
    }

    fn lacking(&self) -> usize {
        let mut outbox = self.outbox.lock();
        outbox.len() + usize::from(outbox.overflowed())
    }
}

impl Fanout {
    /// `keys_limit` bounds each queue; see [`whole_entry_bytes`](Self::whole_entry_bytes).
    pub(crate) fn new(keys_limit: usize, whole_entry_bytes: usize, counters: Arc<Counters>) -> Self {
        let zeros = |count| (0..count).map(|_| AtomicU32::new(0)).collect();
        Self {
            queues: RwLock::default(),
            has_peers: AtomicBool::new(false),
            is_alone: AtomicBool::new(true),
            buffered: zeros(BUFFERED_COUNTERS),
            replaced: zeros(REPLACED_KEYS),
            latest_unstored: AtomicU64::new(0),
            storing: Mutex::default(),
            keys_limit,
            whole_entry_bytes,
            counters,
        }
    }

    /// Sets the memory that all queues share equally.
    pub(crate) fn limit_bytes(&self, bytes: usize) {
        let mut queues = self.queues.write();
        queues.bytes_limit = Some(bytes);
        queues.share_memory();
    }

    /// Returns the size of the largest entry that a message carries whole. Larger entries reach a peer only
    /// through its outbox, in parts.
    pub(crate) fn whole_entry_bytes(&self) -> usize {
        self.whole_entry_bytes
    }

    /// Returns the queue of `peer`, creating it on first use.
    pub(crate) fn queue(&self, peer: &NodeId) -> Arc<PeerQueue> {
        if let Some(queue) = self.queues.read().by_node.get(peer) {
            return queue.clone();
        }
        let mut queues = self.queues.write();
        let queue = queues.add(peer, self.keys_limit);
        self.connect(&mut queues);
        queue
    }

    /// Returns the queue of a peer that has joined, and keeps it until [`forget`](Self::forget).
    pub(crate) fn add_member(&self, peer: &NodeId) -> Arc<PeerQueue> {
        self.queues.write().members.insert(peer.clone());
        self.queue(peer)
    }

    pub(crate) fn queue_count(&self) -> usize {
        self.queues.read().by_node.len()
    }

    /// Updates the routing after the set of queues has changed.
    fn connect(&self, queues: &mut PeerQueues) {
        let PeerQueues { by_node, routing, routings, .. } = queues;
        *routings += 1;
        self.has_peers.store(!by_node.is_empty(), SeqCst);
        self.is_alone.store(by_node.is_empty() && routing.as_ref().is_none_or(Routing::is_alone), SeqCst);
        if let Some(routing) = routing {
            routing.connect(by_node);
        }
        for (node, queue) in &*by_node {
            queue.outbox.lock().progress.route(routing.as_ref().map(|routing| routing.slots_of(node)));
        }
    }

    /// Returns whether any peer has a queue.
    #[inline]
    pub(crate) fn has_peers(&self) -> bool {
        self.has_peers.load(SeqCst)
    }

    /// Returns whether no other node needs this node's writes.
    #[inline]
    pub(crate) fn is_alone(&self) -> bool {
        self.is_alone.load(SeqCst)
    }

    /// Drops the queue of a peer that has left.
    pub(crate) fn forget(&self, peer: &NodeId) {
        let mut queues = self.queues.write();
        queues.by_node.remove(peer);
        queues.members.remove(peer);
        self.connect(&mut queues);
    }

    /// Returns the peers whose queues have no further use.
    pub(crate) fn orphans(&self) -> Vec<NodeId> {
        let queues = self.queues.read();
        queues.by_node.keys().filter(|peer| queues.is_orphan(peer)).cloned().collect()
    }

    /// Drops the queue of one of the [`orphans`](Self::orphans), unless the peer has returned since.
    pub(crate) fn drop_orphan(&self, peer: &NodeId) {
        let mut queues = self.queues.write();
        if queues.is_orphan(peer) {
            queues.by_node.remove(peer);
            self.connect(&mut queues);
        }
    }

    /// Empties the logs of the disconnected peers. Returns whether that has dropped any change.
    /// `clock` returns the local time.
    pub(crate) fn clear_unlinked(&self, clock: impl Fn() -> Hlc) -> bool {
        let mut has_dropped = false;
        for queue in self.queues.read().by_node.values() {
            let mut outbox = queue.outbox.lock();
            if outbox.linked().is_none() && !outbox.is_empty() {
                outbox.clear(|_| false);
                outbox.progress.handle_abandoned_writes(clock());
                has_dropped = true;
            }
        }
        has_dropped
    }

    /// Sets the routes for future writes. With `None`, writes go to every peer. `me` is this node.
    /// Returns whether the owners may have changed.
    pub(crate) fn route(&self, me: &NodeId, routes: Option<Routes>) -> bool {
        let mut queues = self.queues.write();
        let owners = |routes: &Routes| Arc::as_ptr(&routes.owners);
        let has_changed =
            queues.routing.as_ref().map(Routing::routes).map(owners) != routes.as_ref().map(owners);
        // Owners that have never connected need a queue too, because this node drops a foreign copy as soon
        // as all peers with a queue have acknowledged it.
        let members = routes.iter().flat_map(|routes| routes.owners.configuration().members());
        for member in members.filter(|member| member.node != *me) {
            queues.add(&member.node, self.keys_limit);
        }
        let routing = routes.map(|routes| Routing::new(me.clone(), routes));
        if let (Some(before), Some(now)) = (&queues.routing, &routing) {
            for queue in now.added_since(before).filter_map(|node| queues.by_node.get(node)) {
                queue.outbox.lock().note_new_member();
            }
        }
        queues.routing = routing;
        self.connect(&mut queues);
        has_changed
    }

    /// Makes a key count as queued, until its record has been appended and the result is passed to
    /// [`unmark_buffered`](Self::unmark_buffered).
    #[inline]
    pub(crate) fn mark_buffered(&self, key: &[u8]) -> usize {
        let mark = xxh3_64(key) as usize % BUFFERED_COUNTERS;
        self.buffered[mark].fetch_add(1, SeqCst);
        mark
    }

    #[inline]
    pub(crate) fn unmark_buffered(&self, mark: usize) {
        self.buffered[mark].fetch_sub(1, SeqCst);
    }

    /// Returns whether a thread may have buffered a record of `key`. Ask this before searching the logs, to which the
    /// record moves.
    pub(crate) fn is_buffered(&self, key: &[u8]) -> bool {
        self.buffered[xxh3_64(key) as usize % BUFFERED_COUNTERS].load(SeqCst) > 0
    }

    /// Records that `key` was replaced, and returns whether it had been replaced recently.
    pub(crate) fn is_rewritten(&self, key: &[u8]) -> bool {
        let hash = xxh3_64(key);
        let fingerprint = (hash >> 32) as u32;
        self.replaced[hash as usize % REPLACED_KEYS].swap(fingerprint, Relaxed) == fingerprint
    }

    /// Registers `tracker` to be acknowledged once `peer` has acknowledged everything now queued for it.
    pub(crate) fn await_all(&self, peer: &NodeId, tracker: &Arc<AckTracker>) -> Behind {
        let queues = self.queues.read();
        let Some(queue) = queues.by_node.get(peer) else { return Behind::Unknown };
        queue.change(|outbox| outbox.await_all(tracker))
    }

    /// Returns a tracker for the present end of the log of `peer`, or `None` if it has acknowledged all of it.
    pub(crate) fn track_queued(&self, peer: &NodeId) -> Option<Arc<AckTracker>> {
        let queues = self.queues.read();
        queues.by_node.get(peer).filter(|queue| !queue.outbox.lock().is_empty())?.track()
    }

    /// Queues a whole key for one peer that lacks it and cannot get it through sync. Returns whether the
    /// queue had room.
    ///
    /// `tracker` is notified when the peer acknowledges the key. Without a tracker, a key that is already in
    /// flight whole is not queued again.
    pub(crate) fn enqueue_for(&self, peer: &NodeId, key: &Bytes, tracker: Option<&Arc<AckTracker>>) -> bool {
        if let Some(tracker) = tracker {
            tracker.add(slot_of(key));
        }
        let had_room = self.queue(peer).change(|outbox| {
            if tracker.is_none() && outbox.is_sent_whole(key) {
                return true;
            }
            let offset = outbox.push_key(key, Priority::Awaited);
            if let Some((offset, tracker)) = offset.zip(tracker) {
                outbox.await_change(offset, slot_of(key), key, tracker);
                outbox.hurry();
            }
            offset.is_some()
        });
        self.counters.replication_overflowed.add(u64::from(!had_room));
        had_room
    }

    /// Queues a whole key for one peer that requested it, unless the queue space is needed for client writes.
    pub(crate) fn offer_to(&self, peer: &NodeId, key: &[u8]) {
        let has_overflowed = self.queue(peer).change(|outbox| {
            outbox.len() < self.keys_limit / 8 && outbox.push_key(key, Priority::Normal).is_none()
        });
        self.counters.replication_overflowed.add(u64::from(has_overflowed));
    }

    /// Logs a whole foreign key in `queue`, if its peer holds the key and any owner has yet to acknowledge it. Returns
    /// `false` if there was no room for it.
    pub(crate) fn share_waiting(&self, queue: &PeerQueue, key: &[u8]) -> bool {
        let mut is_holder = false;
        self.queues.read().of(key, |holder, _| is_holder |= holder.number == queue.number);
        !is_holder
            || !self.holds(key)
            || queue.change(|outbox| outbox.push_key(key, Priority::Foreign)).is_some()
    }

    /// Returns the incarnations that hold `key` and currently have a replication link.
    pub(crate) fn linked(&self, key: &[u8]) -> Vec<u64> {
        let mut linked = Vec::new();
        self.queues.read().of(key, |queue, _| linked.extend(queue.outbox.lock().linked()));
        linked
    }

    /// Records that the disconnected owners of `key` cannot get its changes from their queues.
    pub(crate) fn give_up_on_absent(&self, key: &[u8]) {
        self.queues.read().of(key, |queue, _| {
            let mut outbox = queue.outbox.lock();
            if outbox.linked().is_none() {
                outbox.mark_writes_missed();
            }
        });
    }

    /// Makes every link send a frame, which carries the flush watermark and a time no earlier than the present.
    pub(crate) fn announce(&self) {
        self.queues.read().by_node.values().for_each(|queue| queue.change(Outbox::announce));
    }

    /// Requeues the keys that peers refused for having future timestamps, if their retry time has come.
    pub(crate) fn requeue_refused(&self, now: Instant) {
        for queue in self.queues.read().by_node.values() {
            queue.change(|outbox| outbox.requeue_refused(now));
        }
    }

    /// Records the start of a sync session with `peer`, which repairs earlier overflows of its queue.
    pub(crate) fn begin_repair(&self, peer: &NodeId) {
        if let Some(queue) = self.queues.read().by_node.get(peer) {
            queue.outbox.lock().begin_repair();
        }
    }

    /// Records that the sync session with `peer` succeeded.
    pub(crate) fn finish_repair(&self, peer: &NodeId) {
        if let Some(queue) = self.queues.read().by_node.get(peer) {
            queue.outbox.lock().finish_repair();
        }
    }
}

impl PeerQueues {
    /// Returns whether a peer's queue is orphaned: the peer is not a member, and no route or link uses the queue.
    fn is_orphan(&self, peer: &NodeId) -> bool {
        let is_unused = self.by_node.get(peer).is_some_and(|queue| Arc::strong_count(queue) == 1);
        is_unused && !self.members.contains(peer)
    }

    /// Returns the queue of `peer`, which is created if it has none.
    fn add(&mut self, peer: &NodeId, keys_limit: usize) -> Arc<PeerQueue> {
        let is_new = !self.by_node.contains_key(peer);
        let queue = self.by_node.entry(peer.clone()).or_insert_with(|| {
            self.created += 1;
            Arc::new(PeerQueue {
                outbox: Mutex::new(Outbox::new(keys_limit)),
                wake: Notify::new(),
                number: self.created,
                delay_us: AtomicU32::new(u32::MAX),
                transit_from: AtomicU64::new(0),
                is_lite: AtomicBool::new(false),
            })
        });
        let queue = queue.clone();
        if is_new {
            self.share_memory();
        }
        queue
    }

    fn share_memory(&self) {
        let Some(bytes) = self.bytes_limit else { return };
        // The queue of a lite node holds only the names of large keys.
        let share = bytes / self.of_owners().count().max(1);
        self.by_node.values().for_each(|queue| queue.outbox.lock().limit_bytes(share));
    }

    /// Returns the queues of the peers that are not lite.
    fn of_owners(&self) -> impl Iterator<Item = &Arc<PeerQueue>> {
        self.by_node.values().filter(|queue| !queue.is_lite.load(SeqCst))
    }

    /// Returns the number of keys that `peer` lacks. This is a lower bound if its queue has overflowed.
    fn lacking(&self, peer: &NodeId) -> usize {
        self.by_node.get(peer).map_or(0, |queue| queue.lacking())
    }

    /// Returns the highest `lacking` count of any peer.
    fn max_missing_keys(&self) -> usize {
        self.by_node.values().map(|queue| queue.lacking()).max().unwrap_or(0)
    }

    fn waiting(&self) -> BTreeSet<Bytes> {
        let mut waiting = BTreeSet::new();
        for queue in self.by_node.values() {
            waiting.extend(queue.outbox.lock().keys().map(Bytes::copy_from_slice));
        }
        waiting
    }

    /// Calls `visit` with the queue of each peer that holds `key`, and with whether that peer owns the key in
    /// the latest configuration.
    fn of(&self, key: &[u8], mut visit: impl FnMut(&PeerQueue, bool)) {
        match &self.routing {
            None => self.of_owners().for_each(|queue| visit(queue, true)),
            Some(routing) => routing.of(slot_of(key)).for_each(|(queue, is_owners)| visit(queue, is_owners)),
        }
    }
}

#[cfg(test)]
mod tests;
