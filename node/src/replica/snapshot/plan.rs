//! Decides which node writes which slots, which files a node reads, and what a starting node does next. This
//! module does no I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rumour_crdt::Hlc;
use rumour_transport::NodeId;
use tokio::time::Instant;

use super::archive::Folder;
use super::protocol::{Located, Predecessor, State};
use super::{Manifest, PartFile, SnapshotError, SnapshotId};
use crate::cluster::placement::Owners;
use crate::cluster::slot::SLOTS;
use crate::cluster::slot_set::SlotSet;

/// How long a majority waits for the other members, which may have a later snapshot.
const GRACE: Duration = Duration::from_secs(10);
/// How long nodes that a snapshot does not name get to meet each other, so that only one of them leads.
const GATHERING: Duration = Duration::from_secs(2);

/// Returns the slots that each incarnation writes, chosen from the slots that it offered. `dead` lists the
/// members that are known to have stopped.
///
/// Slots with the same owners stay together, because a transaction is whole only within one portion.
pub(crate) fn assign(
    owners: &Owners,
    offers: &BTreeMap<u64, SlotSet>,
    dead: &BTreeSet<u64>,
    is_shared: bool,
) -> Result<BTreeMap<u64, SlotSet>, SnapshotError> {
    let members = owners.configuration().members();
    let mut assigned: BTreeMap<u64, SlotSet> = offers.keys().map(|node| (*node, SlotSet::none())).collect();
    let mut groups: BTreeMap<BTreeSet<u8>, SlotSet> = BTreeMap::new();
    for slot in 0..SLOTS as u16 {
        let of_slot = || owners.now(slot).iter().map(|owner| &members[usize::from(*owner)]);
        let living = || of_slot().map(|owner| owner.incarnation).filter(|owner| !dead.contains(owner));
        // Half of the owners intersect every quorum. Data that only dead owners had is lost anyway.
        let offering = living().filter(|owner| offers.contains_key(owner)).count();
        let are_enough = 2 * offering >= of_slot().count() || offering == living().count();
        if !are_enough || !offers.values().any(|offered| offered.contains(slot)) {
            return Err(SnapshotError::Unavailable(format!(
                "too few owners of slot {slot} are reachable and caught up ({}): start them, or wait until \
                 other nodes own the slot",
                names(of_slot().map(|owner| &owner.node))
            )));
        }
        groups.entry(owners.now(slot).iter().copied().collect()).or_insert_with(SlotSet::none).insert(slot);
    }

    for group in groups.values() {
        let shares = offers.iter().map(|(node, offered)| (*node, offered & group));
        let mut shares: Vec<_> = shares.filter(|(_, share)| !share.is_empty()).collect();
        // While slots move, there may be no node that has the whole group.
        if shares.iter().any(|(_, share)| share == group) {
            shares.retain(|(_, share)| share == group);
        }
        shares.sort_by_cached_key(|(node, share)| (Reverse(share.len()), assigned[node].len()));
        let mut unwritten = group.clone();
        for (node, share) in shares {
            assigned.entry(node).and_modify(|slots| *slots = &*slots | &(&share & &unwritten));
            if is_shared {
                unwritten = &unwritten & &!&share;
            }
        }
    }
    Ok(assigned)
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
///
/// All nodes take a slot from the same writer, even if they have a copy of their own. Writers copy at
/// different times, and merging their copies would split transactions.
pub(crate) fn readings(located: &Located, wanted: &SlotSet, me: u64) -> Result<Vec<Reading>, SnapshotError> {
    let Located { manifest, holders } = located;
    let holder = |writer| holders.get(writer).filter(|holders| !holders.contains(&me))?.first().copied();
    let (within_reach, away): (Vec<_>, Vec<_>) = manifest
        .portions
        .iter()
        .partition(|portion| manifest.is_shared || holders.contains_key(&portion.writer));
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
            "{} slots of snapshot {} are only in the folders of {}: start these nodes, or copy their files into the folder of another one; if they are lost, move all snapshots away to start without data",
            missing.len(),
            manifest.id.number,
            names(away.iter().filter(|portion| !portion.slots.is_empty()).map(|portion| &portion.writer))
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
    /// The longest wait for nodes that may have later data. `None` means no limit.
    pub(crate) accept_loss_after: Option<Duration>,
    pub(crate) expected_founders: usize,
    /// The latest snapshot in this node's location, if all members said goodbye after it.
    pub(crate) final_snapshot: Option<SnapshotId>,
    /// The nodes whose locations the waiting nodes with new names have.
    pub(crate) predecessors: Vec<Predecessor>,
    /// The predecessors that count as present, because the latest snapshot is final.
    pub(crate) replaced: BTreeSet<NodeId>,
    /// Whether the latest snapshot is final, and no cluster can have been founded from it since.
    pub(crate) has_all_data: bool,
    /// When the latest snapshot that a stopping node reported began, and the name of that node.
    reported: Option<(u64, NodeId)>,
    majority_since: Option<Instant>,
    /// The highest number of waiting nodes so far, and when it was reached.
    gathered: Option<(usize, Instant)>,
    /// The nodes that are awaited at present.
    away: BTreeSet<NodeId>,
    forgotten: BTreeSet<NodeId>,
}

impl RestoreBarrier {
    /// Records the latest snapshot of a stopping node. No earlier snapshot is loaded after that.
    pub(crate) fn handle_report(&mut self, node: &NodeId, began_ms: u64) {
        self.reported = self.reported.take().max(Some((began_ms, node.clone())));
    }

    /// Stops waiting for the snapshot that began at this time, because one from a later reign supersedes it.
    pub(crate) fn handle_superseded(&mut self, began_ms: u64) {
        self.reported.take_if(|(reported_ms, _)| *reported_ms == began_ms);
    }

    /// Stops waiting for a node. Returns whether it was awaited.
    pub(crate) fn forget(&mut self, node: &NodeId) -> bool {
        let has_reported = self.reported.take_if(|(_, reporter)| reporter == node).is_some();
        self.forgotten.extend(self.away.take(node));
        has_reported || self.forgotten.contains(node)
    }

    /// Decides the next step from the `states` of all reachable nodes, including `me`.
    pub(crate) fn next<'a>(
        &mut self,
        me: &NodeId,
        states: &'a BTreeMap<NodeId, State>,
        now: Instant,
    ) -> Next<'a> {
        self.has_all_data = false;
        // If a peer's cluster is running, keep trying to join it, however often that fails.
        let is_open = |state: &State| matches!(state, State::Undecided | State::Lives { .. });
        let undecided = names(states.iter().filter(|(_, state)| is_open(state)).map(|(node, _)| node));
        if !undecided.is_empty() {
            return Next::Wait(format!("waiting for {undecided} to finish starting or stopping"));
        }
        if let Some((began_ms, node)) = &self.reported
            && manifests(states)
                .all(|one| one.began_ms < *began_ms && one.until() < Hlc::from_parts(*began_ms, 0))
        {
            return Next::Wait(format!(
                "{node} stopped with a snapshot that no running node has: start a node with its location, or \
                 continue without that data with `rumour forget {node}`"
            ));
        }
        let Some(manifest) = latest(states) else { return Next::StartEmpty };
        if let Some(other) = manifests(states).find(|other| other.origin != manifest.origin) {
            return Next::Wait(format!(
                "snapshots {0} and {1} belong to separately founded clusters: choose one with `rumour snapshot \
                 restore {0}` or `rumour snapshot restore {1}` on a node that has it",
                other.id.number, manifest.id.number
            ));
        }
        let waits = |node: &NodeId| matches!(states.get(node), Some(State::Waits(_)));
        let waiting: Vec<&NodeId> = states.keys().filter(|node| waits(node)).collect();
        let is_final = self.is_final(manifest, states.get(me));
        // A node that exited before the manifest was stored has left only an earlier snapshot.
        let replaced = self.predecessors.iter().filter(|_| is_final && !manifest.is_shared);
        self.replaced = replaced.map(|writer| writer.node.clone()).collect();
        self.away = &manifest.awaited() - &self.replaced;
        self.away.retain(|node| !waits(node) && !self.forgotten.contains(node));
        let is_marked = is_final || self.final_snapshot == Some(manifest.id);
        self.has_all_data = is_marked && (manifest.is_shared || self.away.is_empty());
        let number = manifest.id.number;
        if !self.has_gathered(manifest, is_final, &waiting, now) {
            return Next::Wait(if self.away.is_empty() {
                format!("snapshot {number} will be loaded once no more nodes arrive")
            } else {
                format!(
                    "snapshot {number} waits for nodes that may have later data: start {}, or continue \
                     without them with `rumour snapshot restore`",
                    names(&self.away)
                )
            });
        }
        match states.keys().find(|node| waits(node)).filter(|first| *first != me) {
            Some(first) => Next::Wait(format!("{first} has all nodes load snapshot {number}")),
            None => Next::Lead(manifest),
        }
    }

    /// Returns whether the snapshot is marked as final. `own` is the state of this node.
    fn is_final(&self, manifest: &Manifest, own: Option<&State>) -> bool {
        let is_here = matches!(own, Some(State::Waits(Some(latest))) if latest.id == manifest.id);
        if manifest.is_shared && is_here {
            // The peers may have scanned this location before a new cluster removed the marker.
            return self.final_snapshot == Some(manifest.id);
        }
        self.predecessors.iter().any(|writer| writer.is_final && writer.snapshot == manifest.id)
    }

    /// Returns whether the `waiting` nodes may load the snapshot without those that are away.
    fn has_gathered(
        &mut self,
        manifest: &Manifest,
        is_final: bool,
        waiting: &[&NodeId],
        now: Instant,
    ) -> bool {
        self.gathered.take_if(|(most, _)| *most < waiting.len());
        let last_arrival = self.gathered.get_or_insert((waiting.len(), now)).1;
        let has_passed =
            |since: Instant, wait: Option<Duration>| wait.is_some_and(|wait| now - since >= wait);

        let members: BTreeSet<&NodeId> = manifest.members.iter().map(|(node, _)| node).collect();
        let away = self.away.iter().filter(|node| members.contains(node)).count();
        let lacks_successor = manifest.possible_successors().any(|node| self.away.contains(node));
        // A cluster shrinks while it stops node by node. Its former members then break a tie.
        let wins_tie = lacks_successor && 2 * away == members.len() && waiting.len() > away;
        let has_majority = 2 * away < members.len() || wins_tie;
        self.majority_since = has_majority.then(|| self.majority_since.unwrap_or(now));

        let has_newcomers = waiting.iter().any(|node| !members.contains(node));
        if has_newcomers && now < last_arrival + GATHERING {
            return false;
        }
        // With separate locations, the marker would not show that other nodes have founded a cluster since.
        if manifest.is_shared && is_final {
            // No later data exists, but fewer nodes may lack the memory for this snapshot.
            let wait = if has_newcomers { Some(GRACE) } else { self.accept_loss_after };
            if waiting.len() >= members.len().max(self.expected_founders) || has_passed(last_arrival, wait) {
                return true;
            }
        }
        let wait = if lacks_successor { self.accept_loss_after } else { Some(GRACE) };
        self.away.is_empty() || self.majority_since.is_some_and(|since| has_passed(since, wait))
    }
}

/// Returns the node whose location has these folders. It may have written no parts of the latest snapshot.
pub(crate) fn predecessor(folders: &BTreeMap<SnapshotId, Folder>) -> Option<Predecessor> {
    let (&snapshot, latest) = folders.iter().rfind(|(_, folder)| folder.has_manifest)?;
    let (_, written) = folders.range(..=snapshot).rfind(|(_, folder)| !folder.writers.is_empty())?;
    let node = written.writers.first().filter(|_| written.writers.len() == 1)?.clone();
    Some(Predecessor { node, snapshot, is_final: latest.is_final })
}

/// Returns the latest snapshot that any of the nodes has. It is chosen by time and not by number, because a
/// node that kept running alone may have used higher numbers.
pub(crate) fn latest(states: &BTreeMap<NodeId, State>) -> Option<&Manifest> {
    manifests(states).max_by_key(|manifest| (manifest.until(), manifest.id))
}

/// Returns whether the waiting nodes have different latest snapshots.
pub(crate) fn have_several_snapshots(states: &BTreeMap<NodeId, State>) -> bool {
    let first = manifests(states).next();
    manifests(states).any(|other| first.is_some_and(|first| first.id != other.id))
}

/// Returns whether the running cluster took this snapshot without any of its reachable nodes.
pub(crate) fn may_survivors_lack(manifest: &Manifest, states: &BTreeMap<NodeId, State>) -> bool {
    states.iter().all(|(node, state)| {
        let State::Lives { lineage, origin } = state else { return true };
        let is_related = origin.unwrap_or(lineage.founder) == manifest.origin;
        let took_part = manifest.portions.iter().any(|portion| portion.writer == *node);
        is_related && lineage.founded_ms <= manifest.began_ms && !took_part
    })
}

fn manifests(states: &BTreeMap<NodeId, State>) -> impl Iterator<Item = &Manifest> {
    states.values().filter_map(|state| match state {
        State::Waits(manifest) => manifest.as_deref(),
        _ => None,
    })
}

pub(crate) fn names<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
}
