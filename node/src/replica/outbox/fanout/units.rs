//! Queries about the units that peers still lack.

use std::sync::Arc;

use rumour_crdt::Stamp;
use rumour_transport::NodeId;

use super::{Fanout, PeerQueue};
use crate::replica::outbox::{AckTracker, Behind};

impl PeerQueue {
    /// Returns a tracker for the present end of the log, or `None` if the peer has acknowledged all of it.
    pub(super) fn track(&self) -> Option<Arc<AckTracker>> {
        let tracker = Arc::new(AckTracker::default());
        tracker.add(AckTracker::EVERYTHING);
        (self.change(|outbox| outbox.await_queued(&tracker)) == Behind::Awaited).then_some(tracker)
    }
}

impl Fanout {
    /// Returns a tracker for the units in the log of `peer`. After an overflow it returns `None`, because the repair
    /// must not wait for a log that cannot keep up.
    pub(crate) fn track_units(&self, peer: &NodeId) -> Option<Arc<AckTracker>> {
        let queues = self.queues.read();
        let is_awaited = |queue: &&Arc<PeerQueue>| {
            let outbox = queue.outbox.lock();
            outbox.has_units() && !outbox.overflowed()
        };
        queues.by_node.get(peer).filter(is_awaited)?.track()
    }

    /// Returns trackers for the units that may have changed these keys, and that no peer has yet. Each is for one
    /// connected peer, if possible the `asker`.
    pub(crate) fn track_units_of(&self, keys: &[&[u8]], asker: &NodeId) -> Vec<Arc<AckTracker>> {
        let queues = self.queues.read();
        if !queues.by_node.values().any(|queue| queue.outbox.lock().has_units()) {
            return Vec::new();
        }
        let asker = queues.by_node.get(asker).map(|queue| queue.number);
        let mut awaited = Vec::new();
        for key in keys {
            let mut is_delivered = false;
            let mut best = None;
            queues.of(key, |queue, _| {
                let mut outbox = queue.outbox.lock();
                if !outbox.has_units() || !outbox.holds(key) {
                    is_delivered |= outbox.linked().is_some();
                } else if outbox.linked().is_some() || Some(queue.number) == asker {
                    let choice = (Some(queue.number) != asker, queue.rank());
                    best = Some(best.map_or(choice, |best| choice.min(best)));
                }
            });
            let number = best.map(|(_, rank)| rank.number);
            if let Some(number) = number.filter(|number| !is_delivered && !awaited.contains(number)) {
                awaited.push(number);
            }
        }
        let chosen = queues.by_node.values().filter(|queue| awaited.contains(&queue.number));
        chosen.filter_map(|queue| queue.track()).collect()
    }

    /// Returns whether some peer has acknowledged a frame with this flush watermark or a later one.
    pub(crate) fn has_delivered_flush(&self, watermark: Stamp) -> bool {
        self.queues.read().by_node.values().any(|queue| queue.outbox.lock().delivered_flush() >= watermark)
    }
}
