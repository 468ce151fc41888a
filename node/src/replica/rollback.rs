//! Returns this node's data to the state of a successor, apart from its unrouted writes.

use std::collections::BTreeMap;

use bytes::Bytes;
use rumour_crdt::{Entry, Stamp};
use rumour_transport::NodeId;

use super::{ChangeCause, Replica};
use crate::store::{Delivery, WriteOrigins};

/// The successor's entry of each key that differs, or `None` if it lacks the key.
pub(crate) type Differences = BTreeMap<Bytes, Option<Entry>>;

impl Replica {
    /// Applies the flush watermark and the differing entries of `source`. No peer's entry may be merged meanwhile, and
    /// the clock must have observed all of them.
    pub(crate) fn roll_back(
        &self,
        source: &NodeId,
        flushed: Stamp,
        differences: Differences,
        origins: &dyn WriteOrigins,
    ) {
        let own_flush = self.store.flushed();
        if own_flush > flushed && origins.is_routed(own_flush) {
            *self.units.flush.lock() = None;
            self.store.undo_flush(flushed);
            self.fanout.undo_flush();
        }
        self.follow_flush(flushed);
        self.store.invalidations().undo_prefixes(&|stamp| origins.is_routed(stamp), self.clock.send_time());
        if self.is_lite() {
            return;
        }

        // A write that this node ceases to hold here was not deleted, and may arrive again.
        self.progress().forget_all_merged();
        let due_ms = self.clock.due_ms();
        for (key, theirs) in differences {
            self.store.restore(&key, theirs, origins, due_ms);
            self.on_change(&key, ChangeCause::Peer { newest: None, is_silent: false });
        }
        self.invalidate_all_loads();

        let configured = self.cluster.lock().configuration().map(|it| it.members().to_vec());
        let members = Vec::from_iter(configured.into_iter().flatten().map(|member| member.node));
        // Only the logs still have an unrouted write that a routed one has replaced.
        for (key, entry) in self.fanout.logged_writes(source, &members, self.store.actor()) {
            if self.store.may_replay(&key, &entry, origins) {
                self.apply_observed(&key, entry, due_ms, Delivery::FromLog);
            }
        }
        self.fanout.roll_back(&|key| self.store.is_foreign(key));
        self.store.keep_within_limit();
    }

    /// Completes the flushes of databases, so that the digests show them.
    pub(crate) fn sweep_flushed_databases(&self) {
        if self.store.invalidations().has_unswept_keys() {
            self.store.sweep_databases(None, usize::MAX, self.clock.due_ms());
        }
    }
}
