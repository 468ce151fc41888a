//! Who writes which slots, who reads which files, and what a node that starts does next. No network and no storage lives here.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rumour_transport::NodeId;
use tokio::time::Instant;

use super::protocol::{Located, State};
use super::{Manifest, PartFile, SnapshotError};
use crate::cluster::placement::Owners;
use crate::cluster::slot::SLOTS;
use crate::cluster::slot_set::SlotSet;

/// How long a majority waits for the other members, which may have a later snapshot.
const GRACE: Duration = Duration::from_secs(10);

/// The slots that each incarnation writes, of those that it has offered. `dead` are members that have ended for certain.
pub(crate) fn assign(
    owners: &Owners,
    offers: &BTreeMap<u64, SlotSet>,
    dead: &BTreeSet<u64>,
    is_shared: bool,
) -> Result<BTreeMap<u64, SlotSet>, SnapshotError> {
    let members = owners.configuration().members();
    let mut assigned: BTreeMap<u64, SlotSet> = offers.keys().map(|node| (*node, SlotSet::none())).collect();
    for slot in 0..SLOTS as u16 {
        let of_slot = || owners.now(slot).iter().map(|owner| &members[usize::from(*owner)]);
        let living = || of_slot().map(|owner| owner.incarnation).filter(|owner| !dead.contains(owner));
        // Half of the owners have one of every quorum among them. What only the dead had is lost anyway.
        let offering = living().filter(|owner| offers.contains_key(owner)).count();
        let are_enough = 2 * offering >= of_slot().count() || offering == living().count();
        let able = || offers.iter().filter(|(_, offered)| offered.contains(slot)).map(|(node, _)| *node);
        // In turns, so that the work is spread also where all own everything.
        let writer = able().nth(usize::from(slot) % able().count().max(1)).filter(|_| are_enough);
        let Some(writer) = writer else {
            return Err(SnapshotError::Unavailable(format!(
                "too few owners of slot {slot} are there and have caught up ({}): start them, or wait until others own it",
                names(of_slot().map(|owner| &owner.node))
            )));
        };
        assigned.entry(writer).and_modify(|slots| slots.insert(slot));
    }
    Ok(if is_shared { assigned } else { offers.clone() })
}

/// A file to be read, and the slots that are taken from it.
#[derive(Debug, Clone)]
pub(crate) struct Reading {
    pub(crate) writer: NodeId,
    pub(crate) file: PartFile,
    pub(crate) slots: SlotSet,
    /// The incarnation to ask for it; `None`: it should be in this node's own storage.
    pub(crate) holder: Option<u64>,
}

/// The files in which the incarnation `me` finds these slots. Those that concern all slots come first.
pub(crate) fn readings(located: &Located, wanted: &SlotSet, me: u64) -> Result<Vec<Reading>, SnapshotError> {
    let Located { manifest, holders } = located;
    let holder = |writer| holders.get(writer).filter(|holders| !holders.contains(&me))?.first().copied();
    let (mut within_reach, away): (Vec<_>, Vec<_>) = manifest
        .portions
        .iter()
        .partition(|portion| manifest.is_shared || holders.contains_key(&portion.writer));
    within_reach.sort_by_key(|portion| holder(&portion.writer).is_some());
    let (mut readings, mut missing) = (Vec::new(), wanted.clone());
    for portion in within_reach {
        let taken = &missing & &portion.slots;
        missing = &missing & &!&taken;
        for file in &portion.files {
            let slots = match file.slots {
                Some((first, last)) if !(first..=last).any(|slot| taken.contains(slot)) => continue,
                Some(_) => taken.clone(),
                None => wanted.clone(),
            };
            readings.push(Reading {
                writer: portion.writer.clone(),
                file: *file,
                slots,
                holder: holder(&portion.writer),
            });
        }
    }
    if !missing.is_empty() {
        return Err(SnapshotError::Unavailable(format!(
            "{} slots of snapshot {} are only in the folders of {}: start these nodes, or copy their files into the folder of another one",
            missing.len(),
            manifest.id.number,
            names(away.iter().map(|portion| &portion.writer))
        )));
    }
    readings.sort_by_key(|reading| reading.file.slots.is_some());
    Ok(readings)
}

/// What a node does next that has started with nothing and has met no cluster that lives.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next<'a> {
    /// Nobody has a snapshot.
    StartEmpty,
    /// For this reason.
    Wait(String),
    /// It has all who wait load this snapshot, and founds the cluster with them.
    Lead(&'a Manifest),
}

/// The nodes that have started with nothing come together.
#[derive(Debug, Default)]
pub(crate) struct Gathering {
    majority_since: Option<Instant>,
}

impl Gathering {
    /// `states` are those of all nodes within reach, `me` among them.
    pub(crate) fn next<'a>(
        &mut self,
        me: &NodeId,
        states: &'a BTreeMap<NodeId, State>,
        now: Instant,
    ) -> Next<'a> {
        // One whose cluster lives is joined, however often that fails.
        let is_open = |state: &State| matches!(state, State::Undecided | State::Lives { .. });
        let undecided = names(states.iter().filter(|(_, state)| is_open(state)).map(|(node, _)| node));
        if !undecided.is_empty() {
            return Next::Wait(format!("waiting for {undecided} to finish starting or stopping"));
        }
        let Some(manifest) = latest(states) else { return Next::StartEmpty };
        if let Some(other) = manifests(states).find(|other| other.origin != manifest.origin) {
            return Next::Wait(format!(
                "snapshots {} and {} are of clusters that began apart: choose by `rumour snapshot restore NUMBER` at a node that has it",
                other.id.number, manifest.id.number
            ));
        }
        let waits = |node: &NodeId| matches!(states.get(node), Some(State::Waits(_)));
        let away: Vec<&NodeId> =
            manifest.members.iter().map(|(node, _)| node).filter(|node| !waits(node)).collect();
        let has_majority = 2 * away.len() < manifest.members.len();
        self.majority_since = has_majority.then(|| self.majority_since.unwrap_or(now));
        let number = manifest.id.number;
        if !away.is_empty() && self.majority_since.is_none_or(|since| now < since + GRACE) {
            return Next::Wait(format!(
                "snapshot {number} is loaded once most of its members are there: start {}, or go on without them by `rumour snapshot restore`",
                names(away)
            ));
        }
        match states.keys().find(|node| waits(node)).filter(|first| *first != me) {
            Some(first) => Next::Wait(format!("{first} has all nodes load snapshot {number}")),
            None => Next::Lead(manifest),
        }
    }
}

/// The latest snapshot that any of them has. Not by number: a node that ran on by itself may have counted further.
pub(crate) fn latest(states: &BTreeMap<NodeId, State>) -> Option<&Manifest> {
    manifests(states).max_by_key(|manifest| (manifest.until(), manifest.id))
}

fn manifests(states: &BTreeMap<NodeId, State>) -> impl Iterator<Item = &Manifest> {
    states.values().filter_map(|state| match state {
        State::Waits(manifest) => manifest.as_deref(),
        _ => None,
    })
}

fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
}
