//! Empties the logs of a node that rolls back.

use bytes::Bytes;
use rumour_crdt::{ActorId, Entry, Hlc};
use rumour_transport::NodeId;

use super::Fanout;

impl Fanout {
    /// Returns the logged writes of this node that a successor may lack. `me` is this node.
    ///
    /// The log of `source` is not enough: that node may have acknowledged them in the minority, and rolled back since.
    pub(crate) fn logged_writes(
        &self,
        source: &NodeId,
        members: &[NodeId],
        me: ActorId,
    ) -> Vec<(Bytes, Entry)> {
        let inherited_until = self.confirmed_by_majority(members);
        let mut longest = self.writes_for(source, me);
        for member in members.iter().filter(|member| *member != source) {
            // The log of a member that has long been absent may have keys that were deleted since.
            let logged = self.writes_for(member, me).into_iter();
            let writes =
                Vec::from_iter(logged.skip_while(|(_, entry)| entry.newest().time <= inherited_until));
            if writes.len() > longest.len() {
                longest = writes;
            }
        }
        longest
    }

    /// Returns the time through which a majority of `members`, counting this node, has had all of this node's writes.
    fn confirmed_by_majority(&self, members: &[NodeId]) -> Hlc {
        let queues = self.queues.read();
        let peers = members.iter().filter_map(|member| queues.by_node.get(member));
        let mut times = Vec::from_iter(peers.map(|queue| queue.outbox.lock().progress.confirmed_until()));
        times.push(Hlc::MAX);
        times.sort_unstable();
        times.into_iter().nth_back(members.len() / 2).unwrap_or(Hlc::ZERO)
    }

    /// Returns the writes of this node that the log of `peer` has in full.
    fn writes_for(&self, peer: &NodeId, me: ActorId) -> Vec<(Bytes, Entry)> {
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

    /// Keeps all links, including those from and to lite nodes, from repeating a flush that was undone.
    pub(crate) fn undo_flush(&self) {
        for queue in self.queues.read().by_node.values() {
            queue.outbox.lock().undo_flush();
        }
    }

    /// Drops all records, and leaves the keys to sync. Foreign keys are logged again by name.
    pub(crate) fn roll_back(&self, is_foreign: &dyn Fn(&[u8]) -> bool) {
        for queue in self.queues.read().of_owners() {
            queue.change(|outbox| outbox.roll_back(is_foreign));
        }
    }
}
