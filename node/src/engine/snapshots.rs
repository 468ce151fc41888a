//! The ports' access to snapshots, and writing the keys of a snapshot anew.

use std::sync::Arc;

use rumour_crdt::Entry;

use super::{Engine, NodeControl, ValueCopy, View};
use crate::replica::error::CacheError;
use crate::replica::snapshot::{SnapshotError, SnapshotInfo};
use crate::replica::store::Held;

impl Engine {
    /// Returns one part of the [status](Self::status), for commands that clients poll. The whole costs far more.
    pub(crate) fn snapshot_status(&self) -> Option<crate::replica::snapshot::SnapshotStatus> {
        self.control()?.snapshot_status()
    }

    /// Returns the running node if it has snapshots configured.
    pub(crate) fn snapshotter(&self) -> Result<Arc<dyn NodeControl>, SnapshotError> {
        if self.inner.is_lite() {
            return Err(SnapshotError::unavailable(
                "this node has weight 0 and takes no snapshots: send the request to a server",
            ));
        }
        let control = self.control().ok_or_else(|| SnapshotError::unavailable(CacheError::Closed))?;
        control.archive()?;
        Ok(control)
    }

    /// Takes a snapshot of the cluster, like [`Node::snapshot`](crate::Node::snapshot).
    ///
    /// # Errors
    /// See [`SnapshotError`].
    pub async fn take_cluster_snapshot(&self) -> Result<SnapshotInfo, SnapshotError> {
        self.snapshotter()?.take_snapshot().await
    }

    /// Writes the visible value of `entry` as a new value, and returns whether it was written. Unless
    /// `overwrites` is set, the key must have been recalled.
    pub(crate) fn write_as_new(
        &self,
        key: &[u8],
        entry: &Entry,
        overwrites: bool,
    ) -> Result<bool, CacheError> {
        let Some(copy) = View::of(Held::Entry(entry), self.now_ms()).map(ValueCopy::of) else {
            return Ok(false);
        };
        if self.goes_to_source(key) {
            return Ok(false);
        }
        self.check_memory()?;
        self.change(key, |key, lacks| {
            if !overwrites && lacks {
                Err(CacheError::Evicted)
            } else if !overwrites && key.kind().is_some() {
                Ok(false)
            } else {
                copy.put(key).map(|()| true)
            }
        })?
    }
}
