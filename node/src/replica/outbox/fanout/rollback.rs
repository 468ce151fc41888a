//! Empties the logs of a node that rolls back.

use bytes::Bytes;
use rumour_crdt::{ActorId, Entry};
use rumour_transport::NodeId;

use super::Fanout;

impl Fanout {
    /// Returns the writes of this node that the log of `peer` has in full. `me` is this node.
    pub(crate) fn logged_writes(&self, peer: &NodeId, me: ActorId) -> Vec<(Bytes, Entry)> {
        let Some(queue) = self.queues.read().by_node.get(peer).cloned() else { return Vec::new() };
        let outbox = queue.outbox.lock();
        let mut writes = Vec::new();
        for record in outbox.records() {
            if let Ok(entry) = record.to_entry(me)
                && !entry.is_patch()
                && entry.newest().writer() == me
            {
                writes.push((Bytes::copy_from_slice(record.key), entry));
            }
        }
        writes
    }

    /// Drops all records, and leaves the keys to sync. Foreign keys are logged again by name.
    pub(crate) fn roll_back(&self, is_foreign: &dyn Fn(&[u8]) -> bool) {
        for queue in self.queues.read().of_owners() {
            queue.change(|outbox| outbox.roll_back(is_foreign));
        }
    }
}
