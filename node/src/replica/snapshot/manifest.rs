//! The contents of snapshot files. These types are a stored format: a change needs a new version in
//! `envelope`.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;

use bytes::Bytes;
use rumour_crdt::{Entry, Hlc, Stamp};
use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

use super::SnapshotInfo;
use crate::cluster::slot::SLOTS;
use crate::cluster::slot_set::SlotSet;
use crate::replica::store::invalidations::Invalidation;

/// Identifies a snapshot and names its folder. Two sides of a partition may assign the same number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SnapshotId {
    pub(crate) number: u64,
    /// The random number of its round, which also records the [`SnapshotReason`].
    pub(crate) round: u64,
}

/// Why a snapshot is taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SnapshotReason {
    /// The snapshot is scheduled or requested.
    Regular,
    /// A node stops.
    Stop,
}

/// The high half of the round number of a snapshot taken at a stop. The manifest has no field for that, but
/// the folder is named after this number.
const STOP_MARK: u64 = u32::from_be_bytes(*b"stop") as u64;

impl SnapshotReason {
    /// Returns the number for a new round.
    pub(crate) fn round(self, random: u64) -> u64 {
        match self {
            Self::Stop => (STOP_MARK << 32) | (random >> 32),
            Self::Regular if random >> 32 == STOP_MARK => !random,
            Self::Regular => random,
        }
    }
}

impl SnapshotId {
    pub(crate) fn is_at_stop(self) -> bool {
        self.round >> 32 == STOP_MARK
    }

    pub(super) fn from_folder(folder: &str) -> Option<Self> {
        let (number, round) = folder.split_once('-')?;
        let id = Self { number: number.parse().ok()?, round: u64::from_str_radix(round, 16).ok()? };
        (id.to_string() == folder).then_some(id)
    }
}

impl fmt::Display for SnapshotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:06}-{:016x}", self.number, self.round)
    }
}

/// The index of a snapshot. It is written last, and a folder without it is not a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) id: SnapshotId,
    pub(crate) cluster: String,
    /// The founder of the original cluster, which started empty and from which this one descends through
    /// snapshots.
    pub(crate) origin: u64,
    pub(crate) began_ms: u64,
    pub(crate) took_ms: u64,
    /// All members, including those that were unreachable. A snapshot at a stop omits those that had stopped.
    pub(crate) members: Vec<(NodeId, Option<SocketAddr>)>,
    /// Whether all nodes wrote to the same storage, so that each slot was written once.
    pub(crate) is_shared: bool,
    pub(crate) portions: Vec<NodeShare>,
}

/// The share of a snapshot that one node wrote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeShare {
    pub(crate) writer: NodeId,
    pub(crate) slots: SlotSet,
    /// Number of keys with a value in these slots.
    pub(crate) keys: u64,
    /// The writer's clock and flush watermark when it was done.
    pub(crate) until: Hlc,
    pub(crate) flushed: Stamp,
    /// The portion's files. There are none if the writer's location had failed.
    pub(crate) files: Vec<PartFile>,
}

/// Describes the file of a [`Part`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartFile {
    /// The index of the file among its writer's files.
    pub(crate) number: u32,
    /// The file's first and last slot. `None` if it holds data that concerns all slots: foreign copies or
    /// invalidations.
    pub(crate) slots: Option<(u16, u16)>,
    pub(crate) bytes: u64,
    pub(crate) checksum: u64,
}

/// The contents of one snapshot file, a few megabytes in size.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) invalidations: Vec<Invalidation>,
    /// The latest stamp in each bucket of invalidated tags that were too many to track individually.
    pub(crate) folded_tags: Vec<(u64, Stamp)>,
    pub(crate) entries: Vec<(Bytes, Entry)>,
}

impl NodeShare {
    /// Returns the share of a node that took part in the round, but could not write.
    pub(crate) fn empty(writer: NodeId, until: Hlc) -> Self {
        Self { writer, slots: SlotSet::none(), keys: 0, until, flushed: Stamp::ZERO, files: Vec::new() }
    }
}

impl Manifest {
    /// Returns an upper bound on the times of all stamps in the snapshot.
    pub(crate) fn until(&self) -> Hlc {
        self.portions.iter().map(|portion| portion.until).max().unwrap_or_default()
    }

    /// Returns the nodes that may have outlasted the stop at which this snapshot was taken, and saved later
    /// data in their own locations.
    pub(crate) fn possible_successors(&self) -> impl Iterator<Item = &NodeId> {
        self.portions
            .iter()
            .filter(|_| self.id.is_at_stop() && !self.is_shared)
            .map(|portion| &portion.writer)
    }

    /// Returns the nodes that a start from this snapshot waits for.
    pub(crate) fn awaited(&self) -> BTreeSet<NodeId> {
        self.members.iter().map(|(node, _)| node).chain(self.possible_successors()).cloned().collect()
    }

    pub(crate) fn flushed(&self) -> Stamp {
        self.portions.iter().map(|portion| portion.flushed).max().unwrap_or(Stamp::ZERO)
    }

    pub(crate) fn info(&self) -> SnapshotInfo {
        let sum = |count: fn(&NodeShare) -> u64| self.portions.iter().map(count).fold(0, u64::saturating_add);
        let keys = sum(|portion| portion.keys);
        let slots = sum(|portion| portion.slots.len() as u64);
        SnapshotInfo {
            number: self.id.number,
            began_ms: self.began_ms,
            took_ms: self.took_ms,
            keys: keys.saturating_mul(SLOTS as u64) / slots.max(1),
            bytes: sum(|portion| portion.files.iter().map(|file| file.bytes).fold(0, u64::saturating_add)),
            members: self.members.iter().map(|(node, _)| node.clone()).collect(),
        }
    }
}
