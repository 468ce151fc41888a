//! What the files of a snapshot hold. These types are a stored format: a change needs a new version in `envelope`.

use std::fmt;
use std::net::SocketAddr;

use bytes::Bytes;
use rumour_crdt::{Entry, Hlc, Stamp};
use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

use super::SnapshotInfo;
use crate::cluster::slot::SLOTS;
use crate::cluster::slot_set::SlotSet;
use crate::invalidations::Invalidation;

/// Names a snapshot and its folder. Two sides of a cut may give the same number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SnapshotId {
    pub(crate) number: u64,
    /// The random number of its round, which also records the [`Occasion`].
    pub(crate) round: u64,
}

/// Why a snapshot is taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occasion {
    /// It is scheduled or requested.
    Regular,
    /// A node stops.
    Stop,
}

/// The high half of the number of a round at a stop. Nodes of 0.2.0 accept no new fields, but pass this number on and name the
/// folder after it.
const STOP_MARK: u64 = u32::from_be_bytes(*b"stop") as u64;

impl Occasion {
    /// The number for a new round.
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

    pub(super) fn of_folder(folder: &str) -> Option<Self> {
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

/// Written last: without it nothing counts as a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) id: SnapshotId,
    pub(crate) cluster: String,
    /// The founder of the cluster that began without data, and from which this one descends by way of snapshots.
    pub(crate) origin: u64,
    pub(crate) began_ms: u64,
    pub(crate) took_ms: u64,
    /// All members, also those that were away.
    pub(crate) members: Vec<(NodeId, Option<SocketAddr>)>,
    /// Whether all wrote to one place, each slot once.
    pub(crate) is_shared: bool,
    pub(crate) portions: Vec<Portion>,
}

/// What one node wrote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Portion {
    pub(crate) writer: NodeId,
    pub(crate) slots: SlotSet,
    /// Keys with a value in these.
    pub(crate) keys: u64,
    /// The writer's clock and flush watermark when it was done.
    pub(crate) until: Hlc,
    pub(crate) flushed: Stamp,
    /// One at least.
    pub(crate) files: Vec<PartFile>,
}

/// Where a [`Part`] lies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartFile {
    /// Counts the files of its writer.
    pub(crate) number: u32,
    /// Its first and last slot. `None`: it has what was on its way to others, which concerns all slots.
    pub(crate) slots: Option<(u16, u16)>,
    pub(crate) bytes: u64,
    pub(crate) checksum: u64,
}

/// Some megabytes of a snapshot.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) invalidations: Vec<Invalidation>,
    /// Of invalidated tags that were too many to tell apart, the latest stamp in each bucket.
    pub(crate) folded_tags: Vec<(u64, Stamp)>,
    pub(crate) entries: Vec<(Bytes, Entry)>,
}

impl Manifest {
    /// A time that no stamp in the snapshot has passed.
    pub(crate) fn until(&self) -> Hlc {
        self.portions.iter().map(|portion| portion.until).max().unwrap_or_default()
    }

    pub(crate) fn flushed(&self) -> Stamp {
        self.portions.iter().map(|portion| portion.flushed).max().unwrap_or(Stamp::ZERO)
    }

    pub(crate) fn info(&self) -> SnapshotInfo {
        let sum = |count: fn(&Portion) -> u64| self.portions.iter().map(count).fold(0, u64::saturating_add);
        let (keys, slots) = (sum(|portion| portion.keys), sum(|portion| portion.slots.len() as u64));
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
