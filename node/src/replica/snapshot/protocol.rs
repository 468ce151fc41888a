//! The messages that nodes exchange about snapshots. The leader sends the same messages to itself.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rumour_crdt::Hlc;
use rumour_transport::NodeId;
use serde::{Deserialize, Serialize};

use super::{Manifest, NodeShare, SnapshotId};
use crate::cluster::placement::{Configuration, Lineage};
use crate::cluster::slot_set::SlotSet;

/// Answered with a [`Reply`] or a [`SnapshotError`](super::SnapshotError).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
    /// A step of the round with this random number.
    Round(u64, Step),
    /// Asks whether the receiver knows of a running cluster.
    State,
    /// Asks when the latest snapshot of the receiver's cluster began.
    Latest,
    /// Asks which writers' parts of this snapshot the receiver has.
    Writers(SnapshotId),
    /// Requests a piece of a file.
    Read { id: SnapshotId, writer: NodeId, number: u32, offset: u64 },
    /// Instructs the receiver to load the slots that it owns in this configuration, with which the sender
    /// will found the cluster. Repeated until the load is done.
    Load(Box<Located>, Configuration),
    /// Asks which snapshot the receiver's cluster was founded from.
    Loaded,
    /// Asks whose location a waiting node has.
    Predecessor,
    /// Asks when the receiver last ran units. Repeated while it runs a long one.
    LatestUnits,
    /// Asks up to which time the receiver has the data of a majority.
    CompleteUntil,
}

/// The steps of a round, in order. All nodes complete each step before the next one begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Step {
    /// Joins the round. The receiver takes part in no other round and keeps all tombstones.
    Join,
    /// Asks which snapshot numbers are in use in the receiver's storage.
    Count,
    /// Announces the snapshot's number. The receiver writes its foreign copies.
    Prepare(u64),
    /// Asks which slots the receiver can write. A node whose location has failed also receives this step in
    /// place of `Prepare` and `Write`. A quiet leader receives it from the nodes that check whether its round goes on.
    Offer,
    /// The receiver fetches all data that these incarnations held at these times, and writes these slots.
    /// Repeated until it is done.
    Write { slots: SlotSet, clocks: Vec<(u64, Hlc)> },
    /// Announces that all parts are written. Repeated if the receiver could not store the manifest, but another
    /// node did.
    Commit(Box<Manifest>),
    /// Ends the round. After a failure, the receiver removes the round's files and those of unfinished rounds
    /// numbered `removes_from` or higher. It is `None` if a manifest may exist.
    End { removes_from: Option<u64> },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    /// The work is still running. The sender must repeat the request.
    Working,
    Counted {
        highest_number: u64,
        /// The highest number among the folders that have a manifest.
        highest_finished: u64,
    },
    Prepared {
        shares_place: bool,
    },
    Offered {
        slots: SlotSet,
        clock: Hlc,
    },
    Written(NodeShare),
    State(State),
    /// Unix milliseconds.
    Latest(Option<u64>),
    Writers(BTreeSet<NodeId>),
    Read(Bytes),
    /// The snapshot's [time](Manifest::until), if the receiver knows it.
    Loaded(Option<Hlc>),
    Predecessor(Option<Predecessor>),
    LatestUnits(LatestUnits),
    /// `None` if the receiver does not record that time.
    CompleteUntil(Option<Hlc>),
}

/// The times at which a node's latest units ended, or zero if it has run none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LatestUnits {
    pub(crate) any: Hlc,
    /// The end of the latest unit that flushed a database other than 0.
    pub(crate) database_flush: Hlc,
}

/// The node that last wrote parts to a location of its own, and the latest snapshot there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Predecessor {
    pub(crate) node: NodeId,
    pub(crate) snapshot: SnapshotId,
    pub(crate) is_final: bool,
}

/// The state of a node, as a starting node needs to know it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum State {
    /// The node has data of a running cluster. It knows the [origin](Manifest::origin) if the cluster was
    /// founded from a snapshot.
    Lives { lineage: Lineage, origin: Option<u64> },
    /// The node has started empty, and this is its latest snapshot.
    Waits(Option<Box<Manifest>>),
    /// A temporary state: the node is stopping, is being filled, leads a load, or has not looked for
    /// snapshots yet.
    Undecided,
    /// The node serves without knowing of a cluster.
    Apart,
}

/// A snapshot, and which incarnations have the files of each of its writers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Located {
    pub(crate) manifest: Manifest,
    pub(crate) holders: BTreeMap<NodeId, BTreeSet<u64>>,
}
