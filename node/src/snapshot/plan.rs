//! Decides which node writes which slots, which files a node reads, and what a starting node does next. This
//! module does no I/O.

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

/// Returns the slots that each incarnation writes, chosen from the slots that it offered. `dead` lists the
/// members that are known to have stopped.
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
        // Half of the owners intersect every quorum. Data that only dead owners had is lost anyway.
        let offering = living().filter(|owner| offers.contains_key(owner)).count();
        let are_enough = 2 * offering >= of_slot().count() || offering == living().count();
        let able = || offers.iter().filter(|(_, offered)| offered.contains(slot)).map(|(node, _)| *node);
        // Assign slots round-robin, to spread the work even if every node owns every slot.
        let writer = able().nth(usize::from(slot) % able().count().max(1)).filter(|_| are_enough);
        let Some(writer) = writer else {
            return Err(SnapshotError::Unavailable(format!(
                "too few owners of slot {slot} are reachable and caught up ({}): start them, or wait until \
                 other nodes own the slot",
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
    /// The incarnation to request the file from, or `None` if it should be in this node's own storage.
    pub(crate) holder: Option<u64>,
}

/// Returns the files that the incarnation `me` must read for these slots. Files that concern all slots come
/// first.
pub(crate) fn readings(located: &Located, wanted: &SlotSet, me: u64) -> Result<Vec<Reading>, SnapshotError> {
    let Located { manifest, holders } = located;
    let holder = |writer| holders.get(writer).filter(|holders| !holders.contains(&me))?.first().copied();
    let (mut within_reach, away): (Vec<_>, Vec<_>) = manifest
        .portions
        .iter()
        .partition(|portion| manifest.is_shared || holders.contains_key(&portion.writer));
    within_reach.sort_by_key(|portion| holder(&portion.writer).is_some());
    let mut readings = Vec::new();
    let mut missing = wanted.clone();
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

/// The next step for a node that has started empty and found no running cluster.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next<'a> {
    /// No node has a snapshot.
    StartEmpty,
    /// Wait, for the given reason.
    Wait(String),
    /// Instruct all waiting nodes to load this snapshot, and found the cluster with them.
    Lead(&'a Manifest),
}

/// Tracks the wait for enough empty nodes to load a snapshot together.
#[derive(Debug, Default)]
pub(crate) struct RestoreBarrier {
    majority_since: Option<Instant>,
}

impl RestoreBarrier {
    /// Decides the next step from the `states` of all reachable nodes, including `me`.
    pub(crate) fn next<'a>(
        &mut self,
        me: &NodeId,
        states: &'a BTreeMap<NodeId, State>,
        now: Instant,
    ) -> Next<'a> {
        // If a peer's cluster is running, keep trying to join it, however often that fails.
        let is_open = |state: &State| matches!(state, State::Undecided | State::Lives { .. });
        let undecided = names(states.iter().filter(|(_, state)| is_open(state)).map(|(node, _)| node));
        if !undecided.is_empty() {
            return Next::Wait(format!("waiting for {undecided} to finish starting or stopping"));
        }
        let Some(manifest) = latest(states) else { return Next::StartEmpty };
        if let Some(other) = manifests(states).find(|other| other.origin != manifest.origin) {
            return Next::Wait(format!(
                "snapshots {} and {} belong to separately founded clusters: choose one with `rumour snapshot \
                 restore NUMBER` on a node that has it",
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
                "snapshot {number} will be loaded once most of its members are running: start {}, or \
                 continue without them with `rumour snapshot restore`",
                names(away)
            ));
        }
        match states.keys().find(|node| waits(node)).filter(|first| *first != me) {
            Some(first) => Next::Wait(format!("{first} has all nodes load snapshot {number}")),
            None => Next::Lead(manifest),
        }
    }
}

/// Returns the latest snapshot that any of the nodes has. It is chosen by time and not by number, because a
/// node that kept running alone may have used higher numbers.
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
