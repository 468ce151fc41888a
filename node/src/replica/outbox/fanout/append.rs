//! Appends a buffer's records to the logs of their owners, with one lock for each log.

use std::sync::Arc;

use bytes::Bytes;
use rumour_crdt::ActorId;
use smallvec::SmallVec;

use super::{Fanout, PeerQueue, Rank};
use crate::base::consistency::Consistency;
use crate::cluster::slot::slot_of;
use crate::replica::outbox::routing::Routing;
use crate::replica::outbox::{AckTracker, Buffer, ChangePayload, KeyWrite, OutboundChange, Priority};

/// One record of a buffer, for one peer.
#[derive(Clone, Copy)]
struct Target {
    item: usize,
    /// Whether the peer owns the key in the latest configuration.
    is_owner: bool,
    /// Whether a tracker of the record needs this peer's acknowledgement.
    is_needed: bool,
}

/// Returns the rank of the slowest of the `peers` that a quorum of `copies` owners needs. This node is the owner that
/// is missing among them, if there is one.
fn slowest_needed(peers: impl Iterator<Item = Rank>, copies: usize) -> Rank {
    let mut ranks: SmallVec<Rank, 8> = peers.collect();
    ranks.sort_unstable();
    let needed = copies / 2 + usize::from(ranks.len() == copies);
    ranks.get(needed.saturating_sub(1)).copied().unwrap_or(Rank::LAST)
}

impl Fanout {
    /// Logs a change at once for every peer that holds `key`. `tracker` is notified of their acknowledgements. Returns
    /// whether the logs had [room](Buffer::unlogged).
    pub(crate) fn enqueue(
        &self,
        key: &[u8],
        change: &OutboundChange,
        priority: Priority,
        tracker: Option<&Arc<AckTracker>>,
    ) -> bool {
        let slot = slot_of(key);
        let mut buffer = Buffer::default();
        if let Some(tracker) = tracker {
            tracker.add(slot);
        }
        if self.is_alone() {
            return true;
        }
        let write = KeyWrite { key, slot, is_foreign: false, priority, tracker };
        // Without a writer, a delta is encoded as a general entry.
        buffer.push(write, ChangePayload::Change(change), ActorId::new(0));
        self.append(&buffer, false);
        buffer.unlogged().next().is_none()
    }

    /// Logs keys that another node has written for the peers that hold them, as if this node had written them.
    pub(crate) fn relay(&self, keys: &[Bytes], is_unit: bool) {
        if keys.is_empty() {
            return;
        }
        let mut buffer = Buffer::default();
        for key in keys {
            let write = KeyWrite {
                key,
                slot: slot_of(key),
                is_foreign: false,
                priority: Priority::Normal,
                tracker: None,
            };
            buffer.push(write, ChangePayload::Change(&OutboundChange::Whole), ActorId::new(0));
        }
        self.append(&buffer, is_unit);
    }

    /// Appends each record to the log of every peer that holds its key. A peer gets its part of a unit in one frame.
    pub(crate) fn append(&self, buffer: &Buffer, is_unit: bool) {
        let trackers = &buffer.trackers;
        let is_quorum = !trackers.is_empty() && trackers.iter().all(|it| it.level() == Consistency::Quorum);
        self.note_unstored(buffer);
        let queues = self.queues.read();
        if let Some(routing) = &queues.routing {
            return self.append_routed(routing, buffer, is_unit, is_quorum);
        }
        let peers = || queues.of_owners();
        let slowest = if is_quorum {
            slowest_needed(peers().map(|queue| queue.rank()), peers().count() + 1)
        } else {
            Rank::LAST
        };
        for queue in peers() {
            let is_needed = queue.rank() <= slowest;
            let targets = (0..buffer.len()).map(|item| Target { item, is_owner: true, is_needed });
            self.append_to(queue, buffer, is_unit, targets);
        }
    }

    fn append_routed(&self, routing: &Routing, buffer: &Buffer, is_unit: bool, is_quorum: bool) {
        let mut routed: SmallVec<(&PeerQueue, Target), 64> = SmallVec::new();
        for (item, slot) in buffer.slots().enumerate() {
            // While a slot moves, its former owners must form a quorum too.
            let slowest = if is_quorum && routing.of(slot).all(|(_, is_owner)| is_owner) {
                slowest_needed(routing.of(slot).map(|(queue, _)| queue.rank()), routing.copies(slot))
            } else {
                Rank::LAST
            };
            for (queue, is_owner) in routing.of(slot) {
                routed.push((queue, Target { item, is_owner, is_needed: queue.rank() <= slowest }));
            }
        }
        routed.sort_unstable_by_key(|(queue, target)| (queue.number, target.item));
        for targets in routed.chunk_by(|(one, _), (next, _)| one.number == next.number) {
            self.append_to(targets[0].0, buffer, is_unit, targets.iter().map(|(_, target)| *target));
        }
    }

    fn append_to(
        &self,
        queue: &PeerQueue,
        buffer: &Buffer,
        is_unit: bool,
        targets: impl ExactSizeIterator<Item = Target> + Clone,
    ) {
        let mut logged = 0;
        let mut overflowed = 0;
        queue.change(|outbox| {
            let records = targets.clone().map(|target| &buffer.items[target.item]);
            let is_dropped =
                is_unit && !outbox.admit_unit(records.map(|it| (buffer.pending(it), it.priority)));
            let mut is_urgent = false;
            for Target { item, is_owner, is_needed } in targets {
                let item = &buffer.items[item];
                let pending = buffer.pending(item);
                if pending.is_attachment() {
                    if overflowed == 0 {
                        outbox.push_attachment(pending, logged > 0);
                    }
                    // The remaining items are its copies for other slots.
                    break;
                }
                let offset = if is_dropped {
                    None
                } else if item.is_repeat {
                    Some(outbox.sent())
                } else {
                    outbox.push(pending, item.priority, is_unit && logged > 0)
                };
                let Some(offset) = offset else {
                    overflowed += 1;
                    item.is_left_out.update(|before| before || is_owner && outbox.linked().is_some());
                    continue;
                };
                logged += 1;
                item.is_logged.update(|before| before || is_owner);
                if let Some(tracker) = item.tracker {
                    outbox.await_change(offset, item.slot, pending.record().key, &buffer.trackers[tracker]);
                    is_urgent |= is_needed;
                }
            }
            if is_unit && logged > 0 {
                outbox.end_unit();
            }
            if is_urgent {
                outbox.hurry();
            }
        });
        if overflowed > 0 {
            self.counters.replication_overflowed.add(overflowed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_needs_only_the_fastest_peers() {
        let slowest = |delays: &[u32], copies| {
            slowest_needed(delays.iter().map(|delay_us| Rank { delay_us: *delay_us, number: 0 }), copies)
                .delay_us
        };
        assert_eq!(slowest(&[30, 10], 3), 10);
        assert_eq!(slowest(&[30, 10, 20], 3), 20, "this node is no owner");
        assert_eq!(slowest(&[30, 10, 20], 4), 20);
        assert_eq!(slowest(&[40, 30, 10, 20], 5), 20);
        assert_eq!(slowest(&[30], 2), 30);
    }
}
