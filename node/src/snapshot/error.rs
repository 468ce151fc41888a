//! Why a snapshot was not taken or not read.

use serde::{Deserialize, Serialize};

/// Why a snapshot was not taken or not read. Earlier snapshots are as they were.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SnapshotError {
    /// A node has no [`SnapshotSettings`](super::SnapshotSettings).
    #[error("{node} has no place for snapshots: start every node with --snapshots FOLDER")]
    NotConfigured {
        /// Its name.
        node: String,
    },
    /// The folder or the object store failed.
    #[error("{0}")]
    Storage(String),
    /// A file is damaged or missing, or needs another key or release. The text says what to do.
    #[error("{file} {problem}")]
    Unreadable {
        /// Where it lies.
        file: String,
        /// What is wrong with it.
        problem: String,
    },
    /// There is no such snapshot.
    #[error("there is no such snapshot in {location}: `rumour snapshot list` shows those that are there")]
    NotFound {
        /// Where it was looked for.
        location: String,
    },
    /// The cluster cannot do it at the moment, for instance because the owners of some keys are away.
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
