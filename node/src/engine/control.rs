//! The engine's only way upwards: what operators ask of the running node as a whole.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rumour_transport::NodeId;

use crate::replica::error::{ForgetError, MaintenanceError};
use crate::replica::report::status::{Figures, Status};
use crate::replica::snapshot::{
    Archive, RestoreOptions, Restored, SnapshotError, SnapshotInfo, SnapshotStatus,
};

/// The running node, as the ports see it.
pub(crate) trait NodeControl: Send + Sync {
    /// Adds what only the node's tasks know to a status.
    fn fill_status(&self, status: &mut Status);

    /// Returns `None` if no snapshots are configured.
    fn snapshot_status(&self) -> Option<SnapshotStatus>;

    /// Describes why seeds and members are not connected, if attempts have failed.
    #[cfg(feature = "admin")]
    fn dial_failures(&self) -> Option<String>;

    fn forget(self: Arc<Self>, node: &NodeId) -> Result<(), ForgetError>;

    /// Returns the seeds that the node's start waits for.
    fn silent_seeds(&self) -> Vec<String>;

    fn forget_seed(&self, seed: &str) -> Result<(), ForgetError>;

    fn maintain(
        self: Arc<Self>,
        node: NodeId,
        time: Duration,
    ) -> BoxFuture<'static, Result<u64, MaintenanceError>>;

    /// Returns the figures of the peers that answer soon.
    #[cfg_attr(not(feature = "admin"), expect(dead_code, reason = "only the admin port uses these figures"))]
    fn figures(&self) -> BoxFuture<'static, BTreeMap<NodeId, Figures>>;

    /// Returns the storage of snapshots, or fails if none is configured.
    fn archive(&self) -> Result<&Archive, SnapshotError>;

    /// Takes a snapshot. The work starts with the call, and continues even if the future is dropped.
    fn take_snapshot(self: Arc<Self>) -> BoxFuture<'static, Result<SnapshotInfo, SnapshotError>>;

    /// Restores a snapshot. The work starts with the call, and continues even if the future is dropped.
    fn restore(
        self: Arc<Self>,
        options: RestoreOptions,
    ) -> BoxFuture<'static, Result<Restored, SnapshotError>>;
}
