//! Snapshot errors.

use serde::{Deserialize, Serialize};

/// An error from taking or reading a snapshot. Earlier snapshots are unaffected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SnapshotError {
    /// A node has no [`SnapshotSettings`](super::SnapshotSettings).
    #[error("{node} has no snapshot location: start every node with --snapshots FOLDER")]
    NotConfigured {
        /// The node's name.
        node: String,
    },
    /// The folder or the object store failed.
    #[error("{0}")]
    Storage(String),
    /// A file is damaged or missing, or needs another key or release. The text says what to do.
    #[error("{file} {problem}")]
    Unreadable {
        /// The path of the file.
        file: String,
        /// A description of the problem.
        problem: String,
    },
    /// There is no such snapshot.
    #[error("there is no such snapshot in {location}: `rumour snapshot list` shows the available ones")]
    NotFound {
        /// The location that was searched.
        location: String,
    },
    /// The cluster cannot perform the operation at the moment, for example because the owners of some keys
    /// are unreachable.
    #[error("{0}")]
    Unavailable(String),
    /// Another snapshot is being taken or restored.
    #[error("another snapshot is being taken or restored: try again when it is done")]
    Busy,
}

impl SnapshotError {
    pub(crate) fn unavailable(reason: impl std::fmt::Display) -> Self {
        Self::Unavailable(reason.to_string())
    }
}
