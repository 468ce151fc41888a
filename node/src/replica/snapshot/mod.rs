//! Snapshots of the whole cluster, for recovery after all nodes have stopped or failed.
//!
//! Configure every node with [`SnapshotSettings`]. A cluster whose members all start empty then loads the
//! latest snapshot. [`Node::snapshot`](crate::Node::snapshot) takes a snapshot, and an [`Archive`] inspects
//! snapshots without a node.

mod archive;
pub(crate) mod envelope;
mod error;
mod manifest;
#[cfg(feature = "objects")]
mod object_storage;
pub(crate) mod plan;
pub(crate) mod protocol;
mod report;
mod retention;
mod settings;
mod storage;
#[cfg(test)]
mod tests;

pub use archive::Archive;
pub(crate) use archive::{REIGN_PART, STORAGE_TIMEOUT};
pub use error::SnapshotError;
pub(crate) use manifest::{Manifest, NodeShare, Part, PartFile, SnapshotId, SnapshotReason};
pub use report::{Activity, Listed, Progress, Restored, SnapshotInfo, SnapshotStatus};
pub use settings::{RestoreOptions, SnapshotSettings};
#[doc(hidden)]
pub use storage::SnapshotStorage;
