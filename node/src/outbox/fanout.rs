//! One outbox per peer, and the signal that wakes its link.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rumour_crdt::{ActorId, Hlc, ValueRef};
use rumour_transport::NodeId;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::ack_tracker::AckTracker;
use super::change::Change;
use super::resend_queue::{Behind, Outbox, Priority, Pushed};
use super::routing::Routing;
use crate::cluster::configuration::Routes;
use crate::cluster::slot::{SLOTS, slot_of};
use crate::counters::Counters;

/// Where local writes go: to the outbox of every other node that holds the key.
pub(crate) struct Fanout {
    queues: RwLock<PeerQueues>,
    keys_limit: usize,
    whole_entry_bytes: usize,
    counters: Arc<Counters>,
}

#[derive(Default)]
struct PeerQueues {
    by_node: BTreeMap<NodeId, Arc<PeerQueue>>,
    /// `None`: every node holds everything.
    routing: Option<Routing>,
}

/// One peer's outbox with the signal for its link.
pub(crate) struct PeerQueue {
    pub(crate) outbox: Mutex<Outbox>,
    pub(crate) wake: Notify,
}

impl PeerQueue {
    fn lacking(&self) -> usize {
        let outbox = self.outbox.lock();
        outbox.len() + usize::from(outbox.overflowed())
    }
}

impl Fanout {
    /// `keys_limit` bounds each queue; see [`whole_entry_bytes`](Self::whole_entry_bytes).
    pub(crate) fn new(keys_limit: usize, whole_entry_bytes: usize, counters: Arc<Counters>) -> Self {
        Self { queues: RwLock::default(), keys_limit, whole_entry_bytes, counters }
    }

    /// The largest entry that any message carries whole: a larger one goes to a peer by this queue alone, in parts.
    pub(crate) fn whole_entry_bytes(&self) -> usize {
        self.whole_entry_bytes
    }

    /// The queue of a peer, made when it is first asked for.
    pub(crate) fn queue(&self, peer: &NodeId) -> Arc<PeerQueue> {
        if let Some(queue) = self.queues.read().by_node.get(peer) {
            return queue.clone();
        }
        let mut queues = self.queues.write();
        let queue = queues.by_node.entry(peer.clone()).or_insert_with(|| self.fresh_queue()).clone();
        queues.connect();
        queue
    }

    fn fresh_queue(&self) -> Arc<PeerQueue> {
        Arc::new(PeerQueue { outbox: Mutex::new(Outbox::new(self.keys_limit)), wake: Notify::new() })
    }

    /// Drops the queue of a peer that has left.
    pub(crate) fn forget(&self, peer: &NodeId) {
        let mut queues = self.queues.write();
        queues.by_node.remove(peer);
        queues.connect();
    }

    /// Has writes go there from now on; `None`: to everybody. `me` is this node.
    pub(crate) fn route(&self, me: &NodeId, routes: Option<Routes>) {
        let mut queues = self.queues.write();
        // Owners that were not met yet get what is written to their keys as well: this node lets go of it once those
        // have it that there are queues for.
        let members = routes.iter().flat_map(|routes| routes.owners.configuration().members());
        for member in members.filter(|member| member.node != *me) {
            queues.by_node.entry(member.node.clone()).or_insert_with(|| self.fresh_queue());
        }
        queues.routing = routes.map(|routes| Routing::new(me.clone(), routes));
        queues.connect();
    }

    /// Has a change of a key sent to every peer that holds it. Gives whether the queues of all owners within reach had room, and that of any owner at all:
    /// sync would bring the others what one of them has, but not what that one has evicted meanwhile, nor what comes to a former owner that is
    /// letting go of the slot. `tracker` hears when they have the change.
    pub(crate) fn enqueue(
        &self,
        key: &[u8],
        change: &Change,
        priority: Priority,
        tracker: Option<&Arc<AckTracker>>,
    ) -> bool {
        if let Some(tracker) = tracker {
            tracker.add(slot_of(key));
        }
        self.spread(key, |outbox, key| enqueue_awaited(outbox, key, change, priority, tracker))
    }

    /// The same for a value that is now all that the key holds, and that nobody waits for.
    pub(crate) fn enqueue_value(&self, key: &[u8], value: &ValueRef<'_>) -> bool {
        self.spread(key, |outbox, key| outbox.enqueue_value(key, value))
    }

    fn spread(&self, key: &[u8], push: impl Fn(&mut Outbox, &[u8]) -> Pushed) -> bool {
        let queues = self.queues.read();
        if queues.by_node.is_empty() {
            return queues.routing.is_none();
        }
        let (mut queued, mut left_out) = (false, false);
        queues.of(key, |queue, is_owners| {
            let mut is_linked = false;
            let pushed = self.push(queue, |outbox| {
                is_linked = outbox.linked().is_some();
                push(outbox, key)
            });
            let had_room = pushed != Pushed::Overflowed;
            queued |= is_owners && had_room;
            left_out |= is_owners && is_linked && !had_room;
        });
        queued && !left_out
    }

    /// Has a tracker acknowledged once a peer has taken in all that waits for it now.
    pub(crate) fn await_all(&self, peer: &NodeId, tracker: &Arc<AckTracker>) -> Behind {
        let queues = self.queues.read();
        let Some(queue) = queues.by_node.get(peer) else { return Behind::Unknown };
        let behind = queue.outbox.lock().await_all(tracker);
        if behind == Behind::Awaited {
            // What waits may not gather any longer.
            queue.wake.notify_one();
        }
        behind
    }

    /// Whether a peer lacks nothing but what is queued for it.
    pub(crate) fn is_all_queued(&self, peer: &NodeId) -> bool {
        self.queues.read().by_node.get(peer).is_some_and(|queue| queue.outbox.lock().is_all_queued())
    }

    /// Has all of a key sent to one peer that lacks it and that sync cannot bring it to. Without a `tracker`, which hears when the peer has it, it is not sent
    /// again while it is on its way. Gives whether there was room.
    pub(crate) fn enqueue_for(&self, peer: &NodeId, key: &Bytes, tracker: Option<&Arc<AckTracker>>) -> bool {
        if let Some(tracker) = tracker {
            tracker.add(slot_of(key));
        }
        let pushed =
            self.push(&self.queue(peer), |outbox| match tracker.is_none() && outbox.is_sent_whole(key) {
                true => Pushed::Waiting,
                false => enqueue_awaited(outbox, key, &Change::Whole, Priority::Awaited, tracker),
            });
        pushed != Pushed::Overflowed
    }

    /// Sends all of a key to one peer that would like to have it, unless clients' writes need the room.
    pub(crate) fn offer_to(&self, peer: &NodeId, key: &[u8]) {
        self.push(&self.queue(peer), |outbox| match outbox.len() < self.keys_limit / 8 {
            true => outbox.enqueue(key, &Change::Whole, Priority::Normal),
            false => Pushed::Waiting,
        });
    }

    /// Queues something for a peer, and wakes its link if it may sleep.
    fn push(&self, queue: &PeerQueue, push: impl FnOnce(&mut Outbox) -> Pushed) -> Pushed {
        let mut outbox = queue.outbox.lock();
        let pushed = push(&mut outbox);
        let wakes = outbox.wakes(pushed);
        drop(outbox);
        if wakes {
            queue.wake.notify_one();
        }
        if pushed == Pushed::Overflowed {
            self.counters.replication_overflowed.add(1);
        }
        pushed
    }

    /// The incarnations that hold a key and that links bring it to at present.
    pub(crate) fn linked(&self, key: &[u8]) -> Vec<u64> {
        let mut linked = Vec::new();
        self.queues.read().of(key, |queue, _| linked.extend(queue.outbox.lock().linked()));
        linked
    }

    /// Whether a key is on its way to a connected peer that keeps up. Does not wait: a queue that is busy may hold it.
    pub(crate) fn is_in_transit(&self, key: &[u8], keys_limit: usize) -> bool {
        self.any(key, |outbox| outbox.is_in_transit(key, keys_limit))
    }

    /// For each peer the time through which it has acknowledged all writes; see [`Outbox::confirmed`].
    pub(crate) fn confirmed(&self, queued: Hlc) -> Vec<(ActorId, Hlc)> {
        let queues = self.queues.read();
        let confirmed = queues.by_node.values().filter_map(|queue| queue.outbox.lock().confirmed(queued));
        confirmed.map(|(incarnation, until)| (ActorId::new(incarnation), until)).collect()
    }

    /// Whether a key waits for some peer that holds it, or is on its way there. Does not wait: a queue that is busy may hold it.
    pub(crate) fn holds(&self, key: &[u8]) -> bool {
        self.any(key, |outbox| outbox.holds(key))
    }

    /// What waits for a node that does not hold the key any more says nothing.
    fn any(&self, key: &[u8], test: impl Fn(&Outbox) -> bool) -> bool {
        let Some(queues) = self.queues.try_read() else { return true };
        let mut found = false;
        queues.of(key, |queue, _| found |= queue.outbox.try_lock().is_none_or(|outbox| test(&outbox)));
        found
    }

    /// Has every link send a batch header, which carries the flush watermark.
    pub(crate) fn announce(&self) {
        for queue in self.queues.read().by_node.values() {
            queue.outbox.lock().announce();
            queue.wake.notify_one();
        }
    }

    /// Offers peers once more what they refused for lying in their future, where the time for that has come.
    pub(crate) fn offer_refused(&self, now: Instant) {
        for queue in self.queues.read().by_node.values() {
            let offers = queue.outbox.lock().offer_refused(now);
            if offers {
                queue.wake.notify_one();
            }
        }
    }

    /// Call it regularly, for [`lag`](Self::lag).
    pub(crate) fn note_lag(&self, now: Instant) {
        self.queues.read().by_node.values().for_each(|queue| queue.outbox.lock().note_lag(now));
    }

    /// For how long the oldest key has waited that a connected peer lacks.
    pub(crate) fn lag(&self, now: Instant) -> Duration {
        self.queues
            .read()
            .by_node
            .values()
            .filter_map(|queue| queue.outbox.lock().lag(now))
            .max()
            .unwrap_or_default()
    }

    /// Whether a peer's queue has overflowed since the last sync session with it: only sync can bring it what it lacks.
    pub(crate) fn overflowed(&self, peer: &NodeId) -> bool {
        self.queues.read().by_node.get(peer).is_some_and(|queue| queue.outbox.lock().overflowed())
    }

    /// Whether what a peer's queue had no room for is all that the peer lacks by now, and no session has begun since.
    pub(crate) fn has_drained(&self, peer: &NodeId) -> bool {
        self.queues.read().by_node.get(peer).is_some_and(|queue| queue.outbox.lock().has_drained())
    }

    /// A session with a peer begins, which makes up for what its queue had no room for.
    pub(crate) fn make_up(&self, peer: &NodeId) {
        if let Some(queue) = self.queues.read().by_node.get(peer) {
            queue.outbox.lock().make_up();
        }
    }

    /// Such a session ended well.
    pub(crate) fn made_up(&self, peer: &NodeId) {
        if let Some(queue) = self.queues.read().by_node.get(peer) {
            queue.outbox.lock().made_up();
        }
    }

    /// Keys of which no other node has the latest change, as far as is known; at least, where every node holds everything.
    pub(crate) fn stranded(&self, connected: &[NodeId]) -> usize {
        let queues = self.queues.read();
        let Some(routing) = &queues.routing else {
            let least = connected.iter().map(|peer| queues.lacking(peer)).min();
            return least.unwrap_or_else(|| queues.most_lacking());
        };
        let waiting = queues.waiting();
        // What waits for a node that does not hold it any more says nothing.
        let is_nowhere =
            |key: &&Bytes| routing.of(slot_of(key)).all(|(queue, _)| queue.outbox.lock().is_queued(key));
        let stranded = waiting.iter().filter(is_nowhere).count();
        // Keys that no queue had room for are not among them.
        let has_overflowed = |slot| {
            let mut overflowed =
                routing.of(slot).map(|(queue, _)| queue.outbox.lock().overflowed()).peekable();
            overflowed.peek().is_some() && overflowed.all(|overflowed| overflowed)
        };
        stranded.max(usize::from((0..SLOTS as u16).any(has_overflowed)))
    }

    /// Keys queued over all peers.
    pub(crate) fn queued(&self) -> usize {
        self.queues.read().by_node.values().map(|queue| queue.outbox.lock().len()).sum()
    }

    /// Keys that the one of these peers lacks that is furthest behind, at least; of all there are if none is given.
    pub(crate) fn most_lacking(&self, peers: &[NodeId]) -> usize {
        let queues = self.queues.read();
        let most = peers.iter().map(|peer| queues.lacking(peer)).max();
        most.unwrap_or_else(|| queues.most_lacking())
    }

    /// Those of the keys that wait for nodes that hold slots which `which` picks: `None` if there are more than that, or some that a queue had no room
    /// for.
    pub(crate) fn waiting_for_owners(
        &self,
        limit: usize,
        which: impl Fn(&Bytes) -> bool,
    ) -> Option<BTreeSet<Bytes>> {
        // Writes need the queues, and what waits there may be much.
        let queues: Vec<_> = {
            let queues = self.queues.read();
            queues.routing.iter().flat_map(Routing::queues).cloned().collect()
        };
        let mut waiting = BTreeSet::new();
        for queue in queues {
            let outbox = queue.outbox.lock();
            if outbox.overflowed() {
                return None;
            }
            for key in outbox.keys().filter(|key| which(key)) {
                waiting.insert(key.clone());
                if waiting.len() > limit {
                    return None;
                }
            }
        }
        Some(waiting)
    }

    /// Keys queued for one peer.
    pub(crate) fn queued_for(&self, peer: &NodeId) -> usize {
        self.queues.read().by_node.get(peer).map_or(0, |queue| queue.outbox.lock().len())
    }
}

fn enqueue_awaited(
    outbox: &mut Outbox,
    key: &[u8],
    change: &Change,
    priority: Priority,
    tracker: Option<&Arc<AckTracker>>,
) -> Pushed {
    let pushed = outbox.enqueue(key, change, priority);
    if let Some(tracker) = tracker.filter(|_| pushed != Pushed::Overflowed) {
        outbox.await_ack(key, tracker);
    }
    pushed
}

impl PeerQueues {
    /// Takes note of which queues there are.
    fn connect(&mut self) {
        if let Some(routing) = &mut self.routing {
            routing.connect(&self.by_node);
        }
    }

    /// Keys that a peer lacks: at least, where its queue had no room for all.
    fn lacking(&self, peer: &NodeId) -> usize {
        self.by_node.get(peer).map_or(0, |queue| queue.lacking())
    }

    /// The same of the peer that is furthest behind.
    fn most_lacking(&self) -> usize {
        self.by_node.values().map(|queue| queue.lacking()).max().unwrap_or(0)
    }

    fn waiting(&self) -> BTreeSet<Bytes> {
        let mut waiting = BTreeSet::new();
        for queue in self.by_node.values() {
            waiting.extend(queue.outbox.lock().keys().cloned());
        }
        waiting
    }

    /// Calls `visit` with the queue of each peer that holds a key, and whether it owns the key by the latest configuration.
    fn of(&self, key: &[u8], mut visit: impl FnMut(&PeerQueue, bool)) {
        match &self.routing {
            None => self.by_node.values().for_each(|queue| visit(queue, true)),
            Some(routing) => routing.of(slot_of(key)).for_each(|(queue, is_owners)| visit(queue, is_owners)),
        }
    }
}

#[cfg(test)]
mod tests;
