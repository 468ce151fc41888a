//! One outbox per peer, and the signal that wakes its link.

mod backlog;
mod marks;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use rumour_crdt::WriteRecord;
use rumour_transport::{NodeId, codec};
use serde::Serialize;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::ack_tracker::AckTracker;
use super::change::Change;
use super::resend_queue::{Behind, Outbox, Priority, Pushed, Written};
use super::routing::Routing;
use crate::base::counters::Counters;
use crate::base::lock_order::{Rank, Ranked, RankedMutex};
use crate::cluster::configuration::Routes;
use crate::cluster::slot::slot_of;

thread_local! {
    /// The encoding of the write that this thread is queueing.
    static ENCODED: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Distributes each local write to the outbox of every other node that holds the key.
pub(crate) struct Fanout {
    queues: RwLock<PeerQueues>,
    keys_limit: usize,
    whole_entry_bytes: usize,
    counters: Arc<Counters>,
}

#[derive(Default)]
struct PeerQueues {
    by_node: BTreeMap<NodeId, Arc<PeerQueue>>,
    /// The slot routing, or `None` if every node holds every key.
    routing: Option<Routing>,
}

/// One peer's outbox with the signal for its link.
pub(crate) struct PeerQueue {
    pub(crate) outbox: RankedMutex<Outbox>,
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
        let queue = queues.by_node.entry(peer.clone()).or_insert_with(|| self.fresh_queue()).clone();
        queues.connect();
        queue
    }

    fn fresh_queue(&self) -> Arc<PeerQueue> {
        Arc::new(PeerQueue { outbox: RankedMutex::new(Outbox::new(self.keys_limit)), wake: Notify::new() })
    }

    /// Returns whether any peer has a queue.
    pub(crate) fn has_peers(&self) -> bool {
        !self.queues.read().by_node.is_empty()
    }

    /// Drops the queue of a peer that has left.
    pub(crate) fn forget(&self, peer: &NodeId) {
        let mut queues = self.queues.write();
        queues.by_node.remove(peer);
        queues.connect();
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
            queues.by_node.entry(member.node.clone()).or_insert_with(|| self.fresh_queue());
        }
        queues.routing = routes.map(|routes| Routing::new(me.clone(), routes));
        queues.connect();
        has_changed
    }

    /// Queues a change for every peer that holds `key`. `tracker` is notified of their acknowledgements.
    ///
    /// Returns whether the queues of all connected owners, and of at least one owner, had room. Sync cannot
    /// be relied on otherwise: it does not copy a key that the receiving owner has since evicted, or that
    /// only reached a former owner that is dropping the slot.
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
        let push = |outbox: &mut Outbox| enqueue_awaited(outbox, key, change, priority, tracker);
        match change {
            Change::Delta(delta) if delta.is_small() => {
                self.spread_encoded(key, (Written::Delta(delta), &delta.entry), push)
            }
            _ => self.spread(key, push),
        }
    }

    /// Like `enqueue`, for the record of a write to a key in `slot`.
    pub(crate) fn enqueue_record(
        &self,
        key: &[u8],
        slot: u16,
        record: WriteRecord<'_>,
        priority: Priority,
        tracker: Option<&Arc<AckTracker>>,
    ) -> bool {
        debug_assert_eq!(slot, slot_of(key));
        let entry = record.to_entry();
        if record.is_delta() {
            return self.enqueue(key, &Change::contributed(entry, 0), priority, tracker);
        }
        if priority != Priority::Normal || !entry.is_plain() || !entry.is_visible() || entry.seen().len() > 1
        {
            return self.enqueue(key, &Change::Whole, priority, tracker);
        }
        let push = |outbox: &mut Outbox| outbox.enqueue(key, &Change::Whole, Priority::Normal);
        self.spread_encoded(key, (Written::Value(record.newest().time), &entry), push)
    }

    /// Queues a change for every peer that holds `key`. An outbox that did not list the key yet may keep the
    /// encoded `entry`, which is encoded at most once for all of them.
    fn spread_encoded(
        &self,
        key: &[u8],
        (written, entry): (Written<'_>, &impl Serialize),
        push: impl Fn(&mut Outbox) -> Pushed,
    ) -> bool {
        ENCODED.with_borrow_mut(|encoded| {
            let mut is_encoded = None;
            encoded.clear();
            self.spread(key, |outbox| {
                let pushed = push(outbox);
                if pushed == Pushed::Queued
                    && *is_encoded.get_or_insert_with(|| codec::encode_onto(encoded, &(key, entry)).is_ok())
                {
                    outbox.encode_last(written, encoded);
                }
                pushed
            })
        })
    }

    fn spread(&self, key: &[u8], mut push: impl FnMut(&mut Outbox) -> Pushed) -> bool {
        let queues = self.queues.read();
        if queues.by_node.is_empty() {
            return queues.routing.as_ref().is_none_or(Routing::is_alone);
        }
        let (mut queued, mut left_out) = (false, false);
        queues.of(key, |queue, is_owners| {
            let mut is_linked = false;
            let pushed = self.push(queue, |outbox| {
                is_linked = outbox.linked().is_some();
                push(outbox)
            });
            let had_room = pushed != Pushed::Overflowed;
            queued |= is_owners && had_room;
            left_out |= is_owners && is_linked && !had_room;
        });
        queued && !left_out
    }

    /// Registers `tracker` to be acknowledged once `peer` has acknowledged everything now queued for it.
    pub(crate) fn await_all(&self, peer: &NodeId, tracker: &Arc<AckTracker>) -> Behind {
        let queues = self.queues.read();
        let Some(queue) = queues.by_node.get(peer) else { return Behind::Unknown };
        let behind = queue.outbox.lock().await_all(tracker);
        if behind == Behind::Awaited {
            // Wake the link so that it stops delaying the queued keys for batching.
            queue.wake.notify_one();
        }
        behind
    }

    /// Returns a tracker for everything that is now queued for `peer`, or `None` if nothing is.
    pub(crate) fn track_queued(&self, peer: &NodeId) -> Option<Arc<AckTracker>> {
        let queues = self.queues.read();
        let queue = queues.by_node.get(peer).filter(|queue| queue.outbox.lock().len() > 0)?;
        let tracker = Arc::new(AckTracker::default());
        tracker.add(AckTracker::EVERYTHING);
        let behind = queue.outbox.lock().await_queued(&tracker);
        queue.wake.notify_one();
        (behind == Behind::Awaited).then_some(tracker)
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
        let pushed =
            self.push(&self.queue(peer), |outbox| match tracker.is_none() && outbox.is_sent_whole(key) {
                true => Pushed::Waiting,
                false => enqueue_awaited(outbox, key, &Change::Whole, Priority::Awaited, tracker),
            });
        pushed != Pushed::Overflowed
    }

    /// Queues a whole key for one peer that requested it, unless the queue space is needed for client writes.
    pub(crate) fn offer_to(&self, peer: &NodeId, key: &[u8]) {
        self.push(&self.queue(peer), |outbox| match outbox.len() < self.keys_limit / 8 {
            true => outbox.enqueue(key, &Change::Whole, Priority::Normal),
            false => Pushed::Waiting,
        });
    }

    /// Applies `push` to a peer's outbox and wakes the peer's link if necessary.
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

    /// Makes every link send a batch header, which carries the flush watermark.
    pub(crate) fn announce(&self) {
        for queue in self.queues.read().by_node.values() {
            queue.outbox.lock().announce();
            queue.wake.notify_one();
        }
    }

    /// Requeues the keys that peers refused for having future timestamps, if their retry time has come.
    pub(crate) fn requeue_refused(&self, now: Instant) {
        for queue in self.queues.read().by_node.values() {
            let offers = queue.outbox.lock().requeue_refused(now);
            if offers {
                queue.wake.notify_one();
            }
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
    /// Updates the routing after the set of queues has changed.
    fn connect(&mut self) {
        if let Some(routing) = &mut self.routing {
            routing.connect(&self.by_node);
        }
        for (node, queue) in &self.by_node {
            queue.outbox.lock().delivery.route(self.routing.as_ref().map(|routing| routing.slots_of(node)));
        }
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
            waiting.extend(queue.outbox.lock().keys().cloned());
        }
        waiting
    }

    /// Calls `visit` with the queue of each peer that holds `key`, and with whether that peer owns the key in
    /// the latest configuration.
    fn of(&self, key: &[u8], mut visit: impl FnMut(&PeerQueue, bool)) {
        match &self.routing {
            None => self.by_node.values().for_each(|queue| visit(queue, true)),
            Some(routing) => routing.of(slot_of(key)).for_each(|(queue, is_owners)| visit(queue, is_owners)),
        }
    }
}

impl Ranked for Outbox {
    const RANK: Rank = Rank::Outbox;
}

#[cfg(test)]
mod tests;
