//! Snapshot information reported to users.

use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

/// A snapshot that was finished.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SnapshotInfo {
    /// The snapshot's number. Later snapshots have higher numbers.
    pub number: u64,
    /// When the snapshot began, in Unix milliseconds. It contains the writes made before then.
    pub began_ms: u64,
    /// How long the snapshot took, in milliseconds.
    pub took_ms: u64,
    /// Number of keys with a value. This is an estimate if nodes have separate folders.
    pub keys: u64,
    /// Total size of the snapshot's files on all nodes.
    pub bytes: u64,
    /// The members that the cluster had.
    pub members: Vec<NodeId>,
}

/// The folder of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Listed {
    /// The folder's name.
    pub folder: String,
    /// The information from the folder's manifest.
    pub snapshot: Option<SnapshotInfo>,
    /// The reason why the manifest is not available.
    pub problem: Option<String>,
    /// Whether the snapshot was taken because a node stopped. Version 0.2.0 did not record that.
    pub at_stop: bool,
}

/// The snapshot status of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SnapshotStatus {
    /// The location of the snapshots.
    pub location: String,
    /// The latest snapshot that this node knows of.
    pub latest: Option<SnapshotInfo>,
    /// The progress of this node's current snapshot operation.
    pub progress: Option<Progress>,
    /// Number of snapshots that this node took part in.
    pub taken: u64,
    /// Number of snapshots that this node requested and that failed.
    pub failed: u64,
    /// Why the latest attempt failed, until one succeeds.
    pub error: Option<String>,
    /// The reason why a starting node is waiting before it loads a snapshot.
    pub waiting: Option<String>,
    /// Why this node cannot write to its location, until it has written a snapshot there.
    pub location_error: Option<String>,
    /// Why the cluster may have started without the latest saved data, and how to restore that data.
    pub possible_loss: Option<String>,
}

/// The progress of a long-running operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Progress {
    /// The kind of operation.
    pub activity: Activity,
    /// From 0 to 100.
    pub percent: u8,
}

impl Progress {
    pub(crate) fn new(activity: Activity, done: usize, total: usize) -> Self {
        Self { activity, percent: (done.min(total) * 100 / total.max(1)) as u8 }
    }
}

impl std::fmt::Display for Progress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let activity = match self.activity {
            Activity::Writing => "writing",
            Activity::Reading => "reading",
        };
        write!(f, "{activity}: {} %", self.percent)
    }
}

/// The kind of a snapshot operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Activity {
    /// A snapshot is being taken.
    Writing,
    /// A snapshot is being loaded, restored or checked.
    Reading,
}

/// The result of restoring a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Restored {
    /// The snapshot's number.
    pub number: u64,
    /// Whether a cluster was founded from the snapshot.
    pub founded: bool,
    /// Keys that were written.
    pub written: u64,
    /// Keys that were left unchanged.
    pub skipped: u64,
    /// Of the skipped keys, those with a queued write that was not sent to its source again. See
    /// [`RestoreOptions::replay_writes`](super::RestoreOptions::replay_writes).
    pub withheld_writes: u64,
}
