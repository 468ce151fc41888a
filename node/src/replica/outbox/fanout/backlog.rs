//! Queries about the keys that peers still lack.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::{ActorId, Hlc};
use rumour_transport::NodeId;
use tokio::time::Instant;

use super::{Fanout, Routing};
use crate::base::consistency::Consistency;
use crate::cluster::slot::{SLOTS, slot_of};

/// The holders of a key that its changes reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HolderReach {
    /// The queue of a connected holder has dropped changes that are not offered again.
    Incomplete,
    Connected,
    All,
}

/// How many of a key's owners have all its changes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyDelivery {
    delivered: usize,
    owners: usize,
}

impl KeyDelivery {
    pub(crate) fn reaches(self, level: Consistency) -> bool {
        self.delivered >= level.needed(self.owners)
    }
}

impl Fanout {
    /// Returns whether every write that `peer` lacks is in its queue.
    pub(crate) fn is_all_queued(&self, peer: &NodeId) -> bool {
        self.queues.read().by_node.get(peer).is_some_and(|queue| queue.outbox.lock().is_all_queued())
    }

    /// Returns whether `peer` is linked, and may lack writes from before its log tracked them.
    pub(crate) fn needs_first_session(&self, peer: &NodeId) -> bool {
        self.queues.read().by_node.get(peer).is_some_and(|queue| queue.outbox.lock().needs_first_session())
    }

    /// Returns the timestamp after which an owner of `slot` may lack writes that are not in its queue, or `None`
    /// if no owner lacks such a write.
    pub(crate) fn missed_after(&self, slot: u16) -> Option<Hlc> {
        let queues = self.queues.read();
        let owners = queues.routing.as_ref()?.of(slot).filter(|(_, is_owners)| *is_owners);
        owners.filter_map(|(queue, _)| queue.outbox.lock().missed_after()).min()
    }

    /// Returns whether `incarnation` is a connected owner of `key` that has acknowledged every write that is
    /// not in its queue.
    pub(crate) fn is_up_to_date(&self, key: &[u8], incarnation: u64) -> bool {
        let mut is_up_to_date = false;
        self.queues.read().of(key, |queue, is_owners| {
            let outbox = queue.outbox.lock();
            is_up_to_date |= is_owners && outbox.linked() == Some(incarnation) && outbox.is_all_queued();
        });
        is_up_to_date
    }

    /// Returns whether `key`, whose latest write has the time `newest`, is queued or in flight for a connected peer
    /// that keeps up. Does not block: a locked queue counts as holding the key.
    pub(crate) fn is_in_transit(&self, key: &[u8], newest: Hlc, records_limit: usize) -> bool {
        let Some(queues) = self.queues.try_read().filter(|_| !self.is_buffered(key)) else { return true };
        let mut found = false;
        queues.of(key, |queue, _| {
            found |= newest.bits() >= queue.transit_from.load(SeqCst)
                && queue
                    .outbox
                    .try_lock()
                    .is_none_or(|outbox| outbox.is_in_transit(key, newest, records_limit));
        });
        found
    }

    /// Returns, for each peer, the timestamp through which it has acknowledged all writes; see
    /// [`Outbox::confirmed`](super::Outbox::confirmed). Omits the peers that may lack writes which this node has
    /// abandoned after `relayed_until`.
    pub(crate) fn confirmed(&self, queued: Hlc, relayed_until: Hlc) -> Vec<(ActorId, Hlc)> {
        let mut confirmed = Vec::new();
        for queue in self.queues.read().by_node.values() {
            let mut outbox = queue.outbox.lock();
            if let Some((incarnation, until)) = outbox.confirmed(queued)
                && outbox.progress.abandoned_at() <= relayed_until
            {
                confirmed.push((ActorId::new(incarnation), until));
            }
        }
        confirmed
    }

    /// Returns whether `key` is queued or in flight for any peer that holds it. Does not block: a locked
    /// queue counts as holding the key.
    pub(crate) fn holds(&self, key: &[u8]) -> bool {
        let Some(queues) = self.queues.try_read().filter(|_| !self.is_buffered(key)) else { return true };
        let mut found = false;
        queues
            .of(key, |queue, _| found |= queue.outbox.try_lock().is_none_or(|mut outbox| outbox.holds(key)));
        found
    }

    /// Keeps the keys that no connected peer has yet to acknowledge.
    pub(crate) fn retain_unawaited(&self, keys: &mut Vec<&[u8]>) {
        for queue in self.queues.read().by_node.values() {
            if keys.is_empty() {
                return;
            }
            let mut outbox = queue.outbox.lock();
            if outbox.linked().is_some() && !outbox.is_empty() {
                keys.retain(|key| !outbox.holds(key));
            }
        }
    }

    /// Returns whether `enough` connected owners have all changes of `key`, and only disconnected peers still wait
    /// for them. Does not block, and returns `false` if it cannot take a lock.
    pub(crate) fn waits_only_for_absent(&self, key: &[u8], enough: Consistency) -> bool {
        self.delivery_without_absent(key).is_some_and(|delivery| delivery.reaches(enough))
    }

    /// Returns how many connected owners have all changes of `key`, if only disconnected peers still wait for them.
    /// Does not block, and returns `None` if it cannot take a lock.
    pub(crate) fn delivery_without_absent(&self, key: &[u8]) -> Option<KeyDelivery> {
        let queues = self.queues.try_read().filter(|_| !self.is_buffered(key))?;
        let owners = queues
            .routing
            .as_ref()
            .map_or_else(|| queues.of_owners().count(), |routing| routing.copies(slot_of(key)));
        let mut delivered = 0;
        let mut is_awaited = false;
        let mut is_hinted = false;
        queues.of(key, |queue, is_owners| {
            match queue.outbox.try_lock().map(|mut outbox| (outbox.holds(key), outbox)) {
                Some((holds, outbox)) if outbox.linked().is_none() => is_hinted |= holds,
                Some((false, outbox)) => delivered += usize::from(is_owners && outbox.takes_copies()),
                _ => is_awaited = true,
            }
        });
        (is_hinted && !is_awaited).then_some(KeyDelivery { delivered, owners })
    }

    /// Returns the disconnected members for which foreign copies may be waiting.
    pub(crate) fn absent_members(&self) -> Vec<ActorId> {
        let queues = self.queues.read();
        let absent = queues.routing.iter().flat_map(Routing::unlinked);
        absent.map(|member| ActorId::new(member.incarnation)).collect()
    }

    /// Returns which holders of `key` receive all its changes from their queues.
    pub(crate) fn reach_of(&self, key: &[u8]) -> HolderReach {
        let mut reach = HolderReach::All;
        self.queues.read().of(key, |queue, is_owner| {
            let outbox = queue.outbox.lock();
            if outbox.linked().is_none() {
                reach = reach.min(HolderReach::Connected);
            } else if outbox.may_miss_copies(is_owner) {
                reach = HolderReach::Incomplete;
            }
        });
        reach
    }

    /// Returns whether a majority of the owners of a foreign slot can acknowledge its copies.
    pub(crate) fn reaches_majority(&self, slot: u16) -> bool {
        let queues = self.queues.read();
        let Some(routing) = &queues.routing else { return true };
        let reached =
            routing.of(slot).filter(|(queue, is_owners)| *is_owners && queue.outbox.lock().takes_copies());
        reached.count() >= Consistency::Quorum.needed(routing.copies(slot))
    }

    /// Returns whether so many members are out of reach that [`reaches_majority`](Self::reaches_majority) may fail.
    pub(crate) fn may_lack_majority(&self) -> bool {
        let queues = self.queues.read();
        queues.routing.as_ref().is_some_and(|routing| 2 * routing.unreached() >= routing.copies(0))
    }

    /// Returns a value that changes whenever a peer connects, disconnects or stops taking foreign copies.
    pub(crate) fn link_states(&self) -> Vec<(u64, bool)> {
        self.queues.read().by_node.values().map(|queue| queue.outbox.lock().link_state()).collect()
    }

    /// Samples the queues for [`lag`](Self::lag). Must be called regularly.
    pub(crate) fn sample_lag(&self, now: Instant) {
        self.queues.read().by_node.values().for_each(|queue| queue.sample(now));
    }

    /// Returns how long the oldest key that a connected peer lacks has waited.
    pub(crate) fn lag(&self, now: Instant) -> Duration {
        let queues = self.queues.read();
        let lags = queues.by_node.values().filter_map(|queue| queue.outbox.lock().lag(now));
        lags.max().unwrap_or_default()
    }

    /// Returns the age of the oldest write queued for `peer`, if it is connected.
    pub(crate) fn lag_of(&self, peer: &NodeId, now: Instant) -> Option<Duration> {
        self.queues.read().by_node.get(peer)?.outbox.lock().lag(now)
    }

    /// Returns whether the queue of `peer` has overflowed since the last sync session with it. Only sync can
    /// deliver the dropped keys.
    pub(crate) fn overflowed(&self, peer: &NodeId) -> bool {
        self.queues.read().by_node.get(peer).is_some_and(|queue| queue.outbox.lock().overflowed())
    }

    /// Returns whether writes have left the queue of `peer` without reaching it: they overflowed, or it refused them.
    pub(crate) fn lacks_unlogged(&self, peer: &NodeId) -> bool {
        self.queues.read().by_node.get(peer).is_some_and(|queue| queue.outbox.lock().lacks_dropped())
    }

    /// Returns whether most peers [lack writes](Self::lacks_unlogged) that are not in their queues.
    pub(crate) fn do_most_lack_unlogged(&self) -> bool {
        let queues = self.queues.read();
        let lacking = queues.of_owners().filter(|queue| queue.outbox.lock().lacks_unlogged()).count();
        2 * lacking > queues.of_owners().count()
    }

    /// Returns whether the queue of `peer` has overflowed and then emptied, and no sync session has started
    /// since the overflow.
    pub(crate) fn has_drained(&self, peer: &NodeId) -> bool {
        self.queues.read().by_node.get(peer).is_some_and(|queue| queue.outbox.lock().has_drained())
    }

    /// Returns the number of keys whose latest change no other node is known to have. This is a lower bound
    /// if every node holds every key.
    pub(crate) fn stranded(&self, connected: &[NodeId]) -> usize {
        self.stranded_without(connected, &[])
    }

    /// Like [`stranded`](Self::stranded), but the copies of the `exiting` peers do not count.
    pub(crate) fn stranded_without(&self, connected: &[NodeId], exiting: &[NodeId]) -> usize {
        let queues = self.queues.read();
        let Some(routing) = &queues.routing else {
            let least = connected
                .iter()
                .filter(|peer| !exiting.contains(peer))
                .map(|peer| queues.lacking(peer))
                .min();
            return least.unwrap_or_else(|| queues.max_missing_keys());
        };
        let waiting = queues.waiting();
        let exiting =
            Vec::from_iter(exiting.iter().filter_map(|peer| Some(queues.by_node.get(peer)?.number)));
        // Ignore the queues of nodes that no longer hold the key.
        let is_nowhere = |key: &&Bytes| {
            routing.of(slot_of(key)).all(|(queue, _)| {
                let mut outbox = queue.outbox.lock();
                !outbox.has_all_waiting() || outbox.is_queued(key) || exiting.contains(&queue.number)
            })
        };
        let stranded = waiting.iter().filter(is_nowhere).count();
        // The count misses keys that overflowed every queue.
        let has_overflowed = |slot| {
            let mut overflowed =
                routing.of(slot).map(|(queue, _)| queue.outbox.lock().overflowed()).peekable();
            overflowed.peek().is_some() && overflowed.all(|overflowed| overflowed)
        };
        stranded.max(usize::from((0..SLOTS as u16).any(has_overflowed)))
    }

    /// Lets the linked peers confirm this node's writes without a repair, if it `has_no_writes` so far.
    pub(crate) fn confirm_from_start(&self, has_no_writes: impl Fn() -> bool) {
        for queue in self.queues.read().by_node.values() {
            let mut outbox = queue.outbox.lock();
            // Under the queue's lock, because the peer could miss a write between the two steps.
            if has_no_writes() {
                outbox.note_no_writes();
            }
        }
    }

    /// Returns whether any peer's log has ever had a record.
    pub(crate) fn has_logged(&self) -> bool {
        self.queues.read().by_node.values().any(|queue| queue.outbox.lock().has_logged())
    }

    /// Returns the total number of keys queued for all peers.
    pub(crate) fn queued(&self) -> usize {
        self.queues.read().by_node.values().map(|queue| queue.outbox.lock().len()).sum()
    }

    /// Returns a lower bound on the number of keys lacked by the peer in `peers` that is furthest behind.
    /// Considers all peers if `peers` is empty.
    pub(crate) fn max_missing_keys(&self, peers: &[NodeId]) -> usize {
        let queues = self.queues.read();
        let most = peers.iter().map(|peer| queues.lacking(peer)).max();
        most.unwrap_or_else(|| queues.max_missing_keys())
    }

    /// Returns the keys that match `which` and are queued for nodes that hold slots. Returns `None` if there
    /// are more than `limit`, or if a queue has overflowed.
    pub(crate) fn waiting_for_owners(
        &self,
        limit: usize,
        which: impl Fn(&[u8]) -> bool,
    ) -> Option<BTreeSet<Bytes>> {
        // Release the lock before scanning, because writes need it and the queues may be long.
        let queues: Vec<_> = {
            let queues = self.queues.read();
            match queues.routing.as_ref().map(Routing::queues) {
                Some(routed) => routed.cloned().collect(),
                None => queues.of_owners().cloned().collect(),
            }
        };
        let mut waiting = BTreeSet::new();
        for queue in queues {
            let outbox = queue.outbox.lock();
            if outbox.overflowed() {
                return None;
            }
            for key in outbox.keys().filter(|key| which(key)) {
                waiting.insert(Bytes::copy_from_slice(key));
                if waiting.len() > limit {
                    return None;
                }
            }
        }
        Some(waiting)
    }

    /// Returns the number of keys queued for `peer`.
    pub(crate) fn queued_for(&self, peer: &NodeId) -> usize {
        self.queues.read().by_node.get(peer).map_or(0, |queue| queue.outbox.lock().len())
    }
}
