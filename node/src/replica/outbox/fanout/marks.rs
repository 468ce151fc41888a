//! Passes this node's marks through the queues, so that peers learn which of its writes they have merged.

use std::ops::Range;

use rumour_crdt::{ActorId, Hlc};
use rumour_transport::NodeId;

use super::Fanout;
use crate::cluster::slot_runs::SlotRuns;
use crate::replica::outbox::routing::Routing;
use crate::replica::progress::Mark;

impl Fanout {
    /// Offers every queue a mark before which all writes were queued. `latest` returns the sequence number of this
    /// node's latest stamp, and its clock.
    pub(crate) fn advance_marks(&self, mark: Mark, latest: impl Fn() -> (u64, Hlc)) {
        for queue in self.queues.read().by_node.values() {
            let mut outbox = queue.outbox.lock();
            let (minted, clock) = latest();
            outbox.advance_mark(mark, minted, clock);
        }
    }

    /// Returns the mark through which an incarnation has acknowledged its queue. Also returns since when every write
    /// to its slots was queued, with a version, unless that version is `known`.
    pub(crate) fn delivered(
        &self,
        peer: &NodeId,
        incarnation: u64,
        known: u64,
    ) -> (Mark, Option<(u64, SlotRuns)>) {
        let queues = self.queues.read();
        let report = queues
            .by_node
            .get(peer)
            .and_then(|queue| queue.outbox.lock().progress.report(incarnation, known));
        report.unwrap_or_default()
    }

    /// Returns a time before which no write keeps a foreign copy waiting for a connected peer, or for any peer if
    /// `counts_absent` is set.
    pub(crate) fn released_until(&self, counts_absent: bool) -> Hlc {
        let queues = self.queues.read();
        let waiting = queues.routing.iter().flat_map(Routing::queues).filter_map(|queue| {
            let outbox = queue.outbox.lock();
            let until = outbox.progress.acknowledged_until();
            (!outbox.is_empty() && (counts_absent || outbox.linked().is_some())).then_some(until)
        });
        waiting.min().unwrap_or(Hlc::MAX)
    }

    /// Returns when each peer's queue was last seen to have dropped a write.
    pub(crate) fn overflows(&self) -> Vec<(ActorId, Hlc)> {
        let queues = self.queues.read();
        let overflows = queues.by_node.values().filter_map(|queue| {
            let progress = &queue.outbox.lock().progress;
            Some((ActorId::new(progress.incarnation()?), progress.broken_at()))
        });
        overflows.filter(|(_, at)| *at > Hlc::ZERO).collect()
    }

    /// Records that an incarnation cannot get all its missing writes from its queue.
    pub(crate) fn give_up_on(&self, incarnation: u64) {
        for queue in self.queues.read().by_node.values() {
            let mut outbox = queue.outbox.lock();
            if outbox.progress.incarnation() == Some(incarnation) {
                outbox.mark_writes_missed();
            }
        }
    }

    /// Records that a write was dropped from some queue although it counts as sent.
    pub(crate) fn interrupt_deliveries(&self) {
        for queue in self.queues.read().by_node.values() {
            queue.outbox.lock().progress.handle_skipped_write();
        }
    }

    /// Returns the offsets of the changes that `peer` lacks, if it is linked.
    pub(crate) fn undelivered(&self, peer: &NodeId) -> Option<Range<u64>> {
        let queues = self.queues.read();
        let outbox = queues.by_node.get(peer)?.outbox.lock();
        outbox.linked().map(|_| outbox.undelivered())
    }

    /// Returns whether a link is still sending the log of `peer` before `offset`.
    pub(crate) fn is_sending(&self, peer: &NodeId, offset: u64) -> bool {
        self.undelivered(peer).is_some_and(|offsets| offsets.start < offset)
    }

    /// Returns the offset at which `peer` has every key that sync handed to its log.
    pub(crate) fn handed_until(&self, peer: &NodeId) -> u64 {
        self.queues.read().by_node.get(peer).map_or(0, |queue| queue.outbox.lock().handed_until())
    }

    /// Returns whether more keys are queued for `peer` than a link that keeps up would have.
    pub(crate) fn has_backlog(&self, peer: &NodeId) -> bool {
        self.queues.read().by_node.get(peer).is_some_and(|queue| queue.outbox.lock().has_backlog())
    }
}
