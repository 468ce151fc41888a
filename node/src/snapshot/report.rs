//! What users are told about snapshots.

use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

/// A snapshot that was finished.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SnapshotInfo {
    /// A later snapshot has a higher one.
    pub number: u64,
    /// When it began, in Unix milliseconds. It has what was written before.
    pub began_ms: u64,
    /// How long it took.
    pub took_ms: u64,
    /// Keys with a value; about so many where nodes have folders of their own.
    pub keys: u64,
    /// What its files take, at all nodes together.
    pub bytes: u64,
    /// The members that the cluster had.
    pub members: Vec<NodeId>,
}

/// The folder of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Listed {
    /// Its name.
    pub folder: String,
    /// What its manifest says.
    pub snapshot: Option<SnapshotInfo>,
    /// Why that is not known.
    pub problem: Option<String>,
    /// Whether it was taken because a node stopped. Version 0.2.0 did not record that.
    pub at_stop: bool,
}

/// How snapshots go at one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SnapshotStatus {
    /// Where they lie.
    pub location: String,
    /// The latest one that this node knows of.
    pub latest: Option<SnapshotInfo>,
    /// What this node is doing about one.
    pub progress: Option<Progress>,
    /// Snapshots that this node took part in.
    pub taken: u64,
    /// Snapshots that this node wanted and that failed.
    pub failed: u64,
    /// Why the latest attempt failed, until one succeeds.
    pub error: Option<String>,
    /// What a node that starts waits for before it loads one.
    pub waiting: Option<String>,
}

/// How far long work has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Progress {
    /// What is being done.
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

/// What is done with a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Activity {
    /// It is taken.
    Writing,
    /// It is loaded, restored or checked.
    Reading,
}

/// What came of restoring a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Restored {
    /// The snapshot's number.
    pub number: u64,
    /// Whether a cluster was founded from it.
    pub founded: bool,
    /// Keys that were written.
    pub written: u64,
    /// Keys that were left as they are.
    pub skipped: u64,
    /// Of the skipped keys, those with a queued write that was not sent to its source again. See
    /// [`RestoreOptions::replay_writes`](super::RestoreOptions::replay_writes).
    #[serde(default)]
    pub withheld_writes: u64,
}
