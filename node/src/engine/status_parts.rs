//! Single parts of the [status](Engine::status), for commands that clients poll. The whole status costs far more.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Engine;
use crate::cluster::placement::OwnedRange;
use crate::cluster::slot::SLOTS;
use crate::replica::report::status::{ExpiryStatus, NamespaceStats};
use crate::replica::snapshot::SnapshotStatus;

impl Engine {
    pub(crate) fn cluster_name(&self) -> &str {
        &self.inner.status.cluster
    }

    pub(crate) fn expiry_status(&self) -> ExpiryStatus {
        self.inner.store.expiry_use(self.inner.clock.now_ms())
    }

    pub(crate) fn snapshot_status(&self) -> Option<SnapshotStatus> {
        self.control()?.snapshot_status()
    }

    pub(crate) fn stats_by_namespace(&self) -> BTreeMap<String, NamespaceStats> {
        self.inner.namespaces.now().all_stats()
    }

    /// Returns the counts that have no equivalent in Redis, by their names in `INFO`.
    pub(crate) fn cluster_counts(&self) -> [(&'static str, u64); 7] {
        let replica = &self.inner;
        let invalidations = replica.store.invalidations().len();
        [
            ("members", self.members().len() as u64),
            ("tombstones", replica.store.tombstones() as u64),
            ("invalidations", invalidations as u64),
            ("stubs", self.memory().stubs),
            ("conflicts", replica.counters.conflicts.get()),
            ("replication_queued", replica.fanout.queued() as u64),
            ("sync_sessions", replica.counters.sync_sessions.get()),
        ]
    }

    /// Like [`slots`](Self::slots), without this node's own state.
    pub(crate) fn owned_ranges(&self) -> Arc<[OwnedRange]> {
        let owners = self.inner.cluster.lock().owners().cloned();
        match owners {
            Some(owners) => owners.ranges(),
            None => Arc::from([OwnedRange { first: 0, last: SLOTS as u16 - 1, owners: Vec::new() }]),
        }
    }
}
