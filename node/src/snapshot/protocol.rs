//! What nodes say to each other about snapshots. The node that leads says the same to itself.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rumour_crdt::Hlc;
use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

use super::{Manifest, Portion, SnapshotId};
use crate::cluster::placement::{Configuration, Lineage};
use crate::cluster::slot_set::SlotSet;

/// Answered with a [`Reply`] or a [`SnapshotError`](super::SnapshotError).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
    /// A step of the round with this random number.
    Round(u64, Step),
    /// Is there a cluster, as far as you know?
    State,
    /// When did the latest snapshot of your cluster begin?
    Latest,
    /// Whose parts of this snapshot do you have?
    Writers(SnapshotId),
    /// Give me a piece of a file.
    Read { id: SnapshotId, writer: NodeId, number: u32, offset: u64 },
    /// Load what you own by this configuration, with which I will found the cluster. Asked until it is done.
    Load(Box<Located>, Configuration),
}

/// The steps of a round, in their order. Each is done by all before the next one begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Step {
    /// Take part in no other round, and let no tombstone go.
    Join,
    /// Which numbers are taken in your place?
    Count,
    /// This is the snapshot's number: write what you have of others' keys.
    Prepare(u64),
    /// Which slots could you write?
    Offer,
    /// Get all that these incarnations held at these times, and write these slots. Asked until it is done.
    Write { slots: SlotSet, clocks: Vec<(u64, Hlc)> },
    /// All is written.
    Commit(Box<Manifest>),
    /// It is over for all. If it has failed its files go, with those of unfinished rounds from this number on; `None` if there may be a manifest.
    End { removes_from: Option<u64> },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    /// Ask again.
    Working,
    Counted {
        highest_number: u64,
        /// The same of those with a manifest.
        highest_finished: u64,
    },
    Prepared {
        shares_place: bool,
    },
    Offered {
        slots: SlotSet,
        clock: Hlc,
    },
    Written(Portion),
    State(State),
    /// Unix milliseconds.
    Latest(Option<u64>),
    Writers(BTreeSet<NodeId>),
    Read(Bytes),
}

/// What a node that starts has to know of another one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum State {
    /// It has data of a cluster that lives, and knows its [origin](Manifest::origin) if that was founded from a snapshot.
    Lives { lineage: Lineage, origin: Option<u64> },
    /// It has started with nothing, and this is its latest snapshot.
    Waits(Option<Box<Manifest>>),
    /// It stops, is being filled, or has yet to look for snapshots: soon it is something else.
    Undecided,
    /// It serves without knowing of a cluster.
    Apart,
}

/// A snapshot, and which incarnations have the files of each of its writers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Located {
    pub(crate) manifest: Manifest,
    pub(crate) holders: BTreeMap<NodeId, BTreeSet<u64>>,
}
