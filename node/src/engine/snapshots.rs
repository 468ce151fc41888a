//! The doors' way to snapshots, and how what a snapshot holds gets into the store.

use futures_util::future::BoxFuture;
use rumour_crdt::Entry;

use super::{Engine, EngineState, ValueCopy, View};
use crate::cluster::slot::slot_of;
use crate::cluster::slot_set::SlotSet;
use crate::error::CacheError;
use crate::snapshot::{Part, RestoreOptions, Restored, SnapshotError, SnapshotInfo};
use crate::store::{Brought, Held};

/// Takes and restores snapshots. The work begins with the call, and goes on if nobody waits for it.
pub(crate) trait Snapshotter: Send + Sync {
    fn take(&self) -> BoxFuture<'static, Result<SnapshotInfo, SnapshotError>>;

    fn restore(&self, options: RestoreOptions) -> BoxFuture<'static, Result<Restored, SnapshotError>>;
}

impl Engine {
    pub(crate) fn snapshotter(&self) -> Result<&dyn Snapshotter, SnapshotError> {
        let snapshotter = self.inner.snapshotter.get().map(|snapshotter| &**snapshotter);
        snapshotter.ok_or_else(|| SnapshotError::NotConfigured { node: self.inner.node.to_string() })
    }

    /// What [`Node::snapshot`](crate::Node::snapshot) does.
    ///
    /// # Errors
    /// See [`SnapshotError`].
    pub async fn take_cluster_snapshot(&self) -> Result<SnapshotInfo, SnapshotError> {
        self.snapshotter()?.take().await
    }

    /// Writes what an entry shows as a new value. Gives whether it did. Unless it `overwrites`, the key must have been recalled.
    pub(crate) fn write_anew(&self, key: &[u8], entry: &Entry, overwrites: bool) -> Result<bool, CacheError> {
        let Some(copy) = View::of(Held::Entry(entry), self.now_ms()).map(ValueCopy::of) else {
            return Ok(false);
        };
        if self.goes_to_source(key) {
            return Ok(false);
        }
        self.check_memory()?;
        self.change(key, |key, lacks| match overwrites {
            false if lacks => Err(CacheError::Evicted),
            false if key.kind().is_some() => Ok(false),
            _ => copy.put(key).map(|()| true),
        })?
    }
}

impl EngineState {
    /// Merges these slots of a part, with the stamps that they have.
    pub(crate) fn load_part(&self, part: Part, slots: &SlotSet) {
        self.note_invalidations(&part.invalidations);
        for (key, entry) in part.entries.into_iter().filter(|(key, _)| slots.contains(slot_of(key))) {
            // Nothing expires before the peers' clocks were heard.
            self.take_in(&key, entry, 0, Brought::AsHeld);
        }
    }
}
