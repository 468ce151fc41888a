//! The part of a node's status that it shares with other nodes, for their operators.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Durations, Fault, OperationGroup, Status, Warning};

/// A summary of a node's status. It is sent as JSON, so that later releases can add fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Figures {
    pub(crate) version: String,
    pub(crate) uptime_ms: u64,
    pub(crate) keys: u64,
    pub(crate) lag_ms: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) memory_max_bytes: u64,
    /// Durations of reads and writes.
    pub(crate) durations: Durations,
    /// Number of reads and writes that failed through no fault of the client.
    pub(crate) failed: u64,
    pub(crate) lookups: u64,
    pub(crate) hits: u64,
    pub(crate) conflicts: BTreeMap<String, u64>,
    pub(crate) warnings: Vec<Warning>,
}

impl From<Status> for Figures {
    fn from(status: Status) -> Self {
        let groups =
            || status.operations.iter().filter(|operations| operations.group != OperationGroup::Other);
        let durations = groups().flat_map(|operations| &operations.durations);
        let failed = groups().flat_map(|operations| &operations.failed);
        Self {
            durations: durations.fold(Durations::default(), |sum, (_, durations)| sum.plus(durations)),
            failed: failed.filter(|(fault, _)| *fault != Fault::Request).map(|(_, count)| count).sum(),
            version: status.version,
            uptime_ms: (status.uptime_s * 1e3) as u64,
            keys: status.keys,
            lag_ms: status.replication.lag_ms,
            memory_bytes: status.memory.used_bytes,
            memory_max_bytes: status.memory.max_bytes,
            lookups: status.namespaces.values().map(|stats| stats.lookups).sum(),
            hits: status.namespaces.values().map(|stats| stats.hits).sum(),
            conflicts: status.conflicts_by_namespace,
            warnings: status.warnings,
        }
    }
}
