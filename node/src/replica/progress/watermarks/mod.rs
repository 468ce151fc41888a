//! Watermarks: the time up to which all members, reachable or not, are known to have each other's data.
//!
//! They take a minute or more to advance. The writers' reports usually let tombstones go sooner.
//!
//! A node *holds* an owner up to time T if it has seen all data that the owner had at T, by the owner's
//! clock. Completed sync sessions establish this ([`Watermarks::completed`]). The minimum over all owners is
//! the node's *watermark*, which it publishes together with the set of owners that it knows. Once all owners
//! have published watermarks for the same set, the lowest is *agreed*: every owner knows of each record that
//! was deleted or expired on any owner by that time.
//!
//! A watermark is published only after a [delay](crate::base::timeouts), and messages that may be older than that
//! are refused. Data that an owner sent before it knew of a tombstone is therefore no longer in flight when
//! the tombstone is collected. A long transfer carries the time at which its last part was sent, and delays
//! the watermarks reached since it began ([`Watermarks::transfer_began`]).
//!
//! One table covers all keys. If nodes hold different slots, a session covers only the slots that both sides
//! hold. Progress then cannot be passed on through third nodes, and every pair of nodes must sync. This
//! module has no store and no clock.

mod delay;
mod lite;
mod messages;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::lite::is_lite;
use rumour_crdt::{ActorId, Entry, Hlc, Stamp};
use rumour_transport::NodeId;
use tokio::time::Instant;
use xxhash_rust::xxh3::Xxh3;

use delay::DelayedWatermark;
pub(crate) use delay::Transfer;
pub(crate) use messages::{CollectedKey, OwnerRow, OwnerTable};

/// Interval at which the watermark is published even if no tombstone is waiting for it.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of owners, and of ended incarnations, that are remembered.
const OWNERS_LIMIT: usize = 1024;
/// Maximum number of incarnations in `held`.
const HELD_LIMIT: usize = 2 * OWNERS_LIMIT;

/// One node's view of the watermarks of all owners.
///
/// Call [`met`](Self::met), [`away`](Self::away) and [`retire`](Self::retire) on membership changes,
/// [`publish_table`](Self::publish_table) and [`merge_table`](Self::merge_table) in every sync session, and
/// [`advance`](Self::advance) before acting on [`agreed`](Self::agreed).
pub(crate) struct Watermarks {
    node: NodeId,
    me: ActorId,
    /// For each current or past incarnation, the time by its clock up to which this node has all of its data.
    held: BTreeMap<ActorId, Hlc>,
    /// For each owner, the time by its clock up to which this node has pulled all data that the owner had not
    /// evicted.
    asked: BTreeMap<ActorId, Hlc>,
    /// The other owners, with their latest reports.
    owners: BTreeMap<ActorId, OwnerRow>,
    /// The connected [`lite`] nodes, each with the local time of its connection.
    lite: BTreeMap<ActorId, Hlc>,
    /// The last incarnation seen under each name, and whether it is reachable.
    present: BTreeMap<NodeId, (ActorId, bool)>,
    /// Ended incarnations, with the local time at which this node learned of their end.
    ended: BTreeMap<ActorId, Hlc>,
    alone: bool,
    /// When this node last sent its table to another owner.
    table_sent_at: Option<Instant>,
    /// Whether nodes hold different slots, so that a peer's progress with a third node does not apply to this
    /// node.
    pairs: bool,
    /// Whether peers may adopt this node's progress with other owners.
    vouches: bool,
    own: DelayedWatermark,
    /// The start times of the running transfers that may still deliver a write.
    deliveries: Vec<Instant>,
    agreed: Hlc,
    collected: Hlc,
    forced: Hlc,
}

impl Watermarks {
    pub(crate) fn new(node: NodeId, me: ActorId, publish_delay: Duration) -> Self {
        Self {
            node,
            me,
            held: BTreeMap::new(),
            asked: BTreeMap::new(),
            owners: BTreeMap::new(),
            lite: BTreeMap::new(),
            present: BTreeMap::new(),
            ended: BTreeMap::new(),
            alone: true,
            table_sent_at: None,
            pairs: false,
            vouches: !is_lite(me.get()),
            own: DelayedWatermark::new(publish_delay),
            deliveries: Vec::new(),
            agreed: Hlc::ZERO,
            collected: Hlc::ZERO,
            forced: Hlc::ZERO,
        }
    }

    pub(super) fn set_publish_delay(&mut self, delay: Duration) {
        self.own.delay = delay;
    }

    /// Sets whether nodes hold different slots, in which case only direct sync sessions count as progress.
    pub(crate) fn set_pairwise(&mut self, pairs: bool) {
        self.pairs = pairs;
    }

    /// Resets the progress after this node gained slots, because it has not seen other owners' data for them.
    pub(crate) fn reset_progress(&mut self) {
        self.held.clear();
    }

    /// Records that an incarnation is reachable, and counts it as an owner from now on. `clock` is the local
    /// time.
    pub(crate) fn met(&mut self, node: &NodeId, actor: ActorId, clock: Hlc) {
        if let Some((before, _)) = self.present.insert(node.clone(), (actor, true))
            && before != actor
        {
            self.retire(before, clock);
        }
        if self.ended.remove(&actor).is_some() {
            self.held.remove(&actor);
        }
        self.record_owner(OwnerRow {
            node: node.clone(),
            actor,
            at: Hlc::ZERO,
            watermark: Hlc::ZERO,
            owners: 0,
        });
    }

    /// Records that a node is unreachable. It remains an owner.
    pub(crate) fn away(&mut self, node: &NodeId) {
        if let Some((_, within_sight)) = self.present.get_mut(node) {
            *within_sight = false;
        }
    }

    /// Returns the unreachable owner incarnations with this node name.
    pub(crate) fn lost(&self, node: &NodeId) -> Vec<ActorId> {
        let lost = |row: &&OwnerRow| row.node == *node && !self.is_owner_reachable(row.actor);
        self.owners.values().filter(lost).map(|row| row.actor).collect()
    }

    /// Retires an incarnation if it is unreachable.
    pub(crate) fn forget(&mut self, actor: ActorId, clock: Hlc) {
        if !self.is_owner_reachable(actor) {
            self.retire(actor, clock);
        }
    }

    /// Records that an incarnation has ended permanently. Its data is either lost or held by other nodes.
    pub(crate) fn retire(&mut self, actor: ActorId, clock: Hlc) {
        self.owners.remove(&actor);
        self.lite.remove(&actor);
        self.asked.remove(&actor);
        self.present.retain(|_, (present, _)| *present != actor);
        self.ended.entry(actor).or_insert(clock);
        if self.ended.len() > OWNERS_LIMIT
            && let Some(oldest) = self.ended.iter().min_by_key(|(_, at)| **at).map(|(actor, _)| *actor)
        {
            self.ended.remove(&oldest);
            self.held.remove(&oldest);
        }
    }

    /// Returns whether it is time to send this node's table to a peer. Lite nodes request it themselves.
    pub(crate) fn is_due(&self, to: ActorId, now: Instant) -> bool {
        let has_waited = |sent_at| now.saturating_duration_since(sent_at) >= PUBLISH_INTERVAL;
        !is_lite(to.get()) && self.table_sent_at.is_none_or(has_waited)
    }

    /// Returns the table to send to a peer. `now` and `clock` are local times.
    pub(crate) fn publish_table(&mut self, to: ActorId, now: Instant, clock: Hlc) -> OwnerTable {
        self.advance(now, clock);
        // Lite nodes do not forward the table, so the other owners must still be sent one.
        if !is_lite(to.get()) {
            self.table_sent_at = Some(now);
        }
        if is_lite(self.me.get()) {
            return OwnerTable::default();
        }
        let own = OwnerRow {
            node: self.node.clone(),
            actor: self.me,
            at: clock,
            watermark: self.own.ripe,
            owners: self.fingerprint(),
        };
        OwnerTable {
            rows: std::iter::once(own).chain(self.owners.values().cloned()).collect(),
            held: self.held(),
            ended: Vec::new(),
        }
    }

    /// Returns this node's progress with each incarnation for peers to adopt, or nothing if they must not
    /// adopt it.
    pub(crate) fn held(&self) -> Vec<(ActorId, Hlc)> {
        let held = self.held.iter().filter(|_| self.vouches && !self.pairs);
        held.map(|(actor, held)| (*actor, *held)).collect()
    }

    /// Stops peers from adopting this node's progress, because it can no longer send them all data that it
    /// has seen.
    pub(crate) fn stop_sharing_progress(&mut self) {
        self.vouches = false;
    }

    /// Merges a peer's table. Returns the owners in it that have ended, to be reported back to the peer.
    pub(crate) fn merge_table(&mut self, table: &OwnerTable, clock: Hlc) -> Vec<ActorId> {
        for actor in table.ended.iter().take(OWNERS_LIMIT) {
            // A reachable incarnation cannot have ended.
            if *actor != self.me && !self.is_owner_reachable(*actor) {
                self.retire(*actor, clock);
            }
        }
        let mut ended = Vec::new();
        for row in table.rows.iter().take(OWNERS_LIMIT) {
            if row.actor == self.me {
                continue;
            }
            if self.ended.contains_key(&row.actor) {
                ended.push(row.actor);
                continue;
            }
            self.record_owner(row.clone());
        }
        ended
    }

    pub(crate) fn is_owner_reachable(&self, actor: ActorId) -> bool {
        self.lite.contains_key(&actor) || self.present.values().any(|present| *present == (actor, true))
    }

    fn record_owner(&mut self, row: OwnerRow) {
        self.alone = false;
        // Beyond the limit, the owner sets of the nodes differ, so collection stops.
        let room = self.owners.len() < OWNERS_LIMIT;
        match self.owners.get_mut(&row.actor) {
            Some(known) if row.at > known.at => *known = row,
            None if room => {
                self.owners.insert(row.actor, row);
            }
            _ => {}
        }
    }

    /// Records that a session started by this node pulled all data that `owner` had at its time `until`,
    /// except data that it had already evicted.
    pub(crate) fn asked(&mut self, owner: ActorId, until: Hlc) {
        if self.owners.contains_key(&owner) {
            let asked = self.asked.entry(owner).or_default();
            *asked = (*asked).max(until);
        }
    }

    /// Records that a session with `owner` covered all data that it had at its time `until`. `held` is that
    /// owner's progress with other incarnations at the start of the session.
    pub(crate) fn completed(&mut self, owner: ActorId, until: Hlc, held: &[(ActorId, Hlc)]) {
        let held = if self.pairs { &[] } else { held };
        let adopted = held.iter().take(HELD_LIMIT).copied();
        for (actor, until) in std::iter::once((owner, until)).chain(adopted) {
            if actor == self.me || until == Hlc::ZERO {
                continue;
            }
            // Current owners are exempt from the limit, because agreement needs them and they are few.
            let room = self.held.len() < HELD_LIMIT || self.owners.contains_key(&actor);
            match self.held.get_mut(&actor) {
                Some(known) => *known = (*known).max(until),
                None if room => {
                    self.held.insert(actor, until);
                }
                None => {}
            }
        }
    }

    /// Updates the watermarks and returns the agreed time. `clock` is the local time.
    pub(crate) fn advance(&mut self, now: Instant, clock: Hlc) -> Hlc {
        self.retire_replaced(clock);
        let seen = self.watermark(clock);
        // Even on a single node, a running load or sweep may still produce an entry that has since been
        // deleted.
        if self.alone && self.own.transfers.is_empty() {
            self.own.ripe = seen;
        } else {
            self.own.rise(seen, now);
        }
        debug_assert!(self.own.ripe <= seen, "a node publishes no more than it has seen");
        let owners = self.fingerprint();
        if self.owners.values().all(|row| row.owners == owners) {
            let lowest = self.owners.values().map(|row| row.watermark).fold(self.own.ripe, Hlc::min);
            self.agreed = self.agreed.max(lowest);
        }
        for (actor, at) in &self.ended {
            // Any data that an ended incarnation sent reached an owner shortly after its end.
            if self.agreed > later(*at, self.own.delay) {
                self.held.insert(*actor, Hlc::MAX);
            }
        }
        self.agreed
    }

    /// Retires incarnations whose name a newer incarnation has used for a while. This is needed because all
    /// nodes that saw them end may have ended too.
    fn retire_replaced(&mut self, clock: Hlc) {
        let bearer_at = |node: &NodeId| match self.present.get(node) {
            _ if *node == self.node => Some(clock),
            Some((actor, true)) => self.owners.get(actor).map(|row| row.at),
            _ => None,
        };
        let is_replaced = |row: &&OwnerRow| bearer_at(&row.node) > Some(later(row.at, self.own.delay));
        for actor in Vec::from_iter(self.owners.values().filter(is_replaced).map(|row| row.actor)) {
            self.retire(actor, clock);
        }
    }

    /// Retires the incarnations that are known to be dead and whose successor is reachable. A node that has just
    /// started may have heard of them from a peer that had not noticed their end.
    pub(crate) fn retire_dead(&mut self, is_dead: impl Fn(ActorId) -> bool, clock: Hlc) {
        let has_successor = |row: &&OwnerRow| match self.present.get(&row.node) {
            Some((actor, is_reachable)) => *is_reachable && *actor != row.actor,
            None => row.node == self.node,
        };
        let replaced = self.owners.values().filter(has_successor).map(|row| row.actor);
        for actor in Vec::from_iter(replaced.filter(|actor| is_dead(*actor))) {
            self.retire(actor, clock);
        }
    }

    /// Records the start of a transfer of entries read at `began`, which may outlast the message age limit.
    /// The delay of watermarks reached from then on starts only when the transfer ends.
    pub(crate) fn transfer_began(&mut self, began: Instant) {
        self.own.transfers.push(began);
    }

    /// Records that the transfer started at `began` has completed or was aborted.
    pub(crate) fn transfer_ended(&mut self, began: Instant, now: Instant) {
        self.own.transfer_ended(began, now);
    }

    /// Returns, for each owner, the time by its clock up to which this node has pulled all of its data.
    pub(crate) fn pulled_until(&self) -> BTreeMap<ActorId, Hlc> {
        self.asked.clone()
    }

    /// Returns the other incarnations that may hold data, including those of `members` that have not ended.
    pub(crate) fn owners_with(&self, members: impl IntoIterator<Item = ActorId>) -> Vec<ActorId> {
        let is_unknown =
            |actor: &ActorId| !self.owners.contains_key(actor) && !self.ended.contains_key(actor);
        self.owners
            .keys()
            .chain(self.lite.keys())
            .copied()
            .chain(members.into_iter().filter(is_unknown))
            .collect()
    }

    /// Returns the time up to which this node has seen all data of every owner.
    fn watermark(&self, clock: Hlc) -> Hlc {
        let held = |actor| self.held.get(actor).copied().unwrap_or(Hlc::ZERO);
        self.owners.keys().map(held).min().unwrap_or(clock).min(self.lite_watermark())
    }

    /// Returns a fingerprint of the owner set. Nodes agree only on watermarks computed for the same set.
    fn fingerprint(&self) -> u64 {
        let mut actors: Vec<ActorId> = self.owners.keys().copied().chain([self.me]).collect();
        actors.retain(|actor| !is_lite(actor.get()));
        actors.sort_unstable();
        let mut hash = Xxh3::new();
        actors.iter().for_each(|actor| hash.update(&actor.get().to_le_bytes()));
        hash.digest()
    }

    /// Returns the agreed time. All owners know of records deleted or expired on any owner up to this time,
    /// by that owner's clock.
    pub(crate) fn agreed(&self) -> Hlc {
        self.agreed
    }

    /// Returns whether some writes may have no writer left to deliver them, because an owner is unreachable
    /// or ended after the agreed time.
    pub(crate) fn may_have_orphans(&self) -> bool {
        self.owners.keys().any(|owner| !self.is_owner_reachable(*owner))
            || self.ended.values().any(|at| *at > self.agreed)
    }

    /// Records that tombstones up to `floor` are being removed.
    pub(crate) fn collecting(&mut self, floor: Hlc) {
        self.collected = self.collected.max(floor);
    }

    /// Returns the time up to which tombstones were removed for any reason.
    pub(crate) fn collected(&self) -> Hlc {
        self.collected
    }

    /// Records that tombstones up to `floor` were removed although some owners may not know of them.
    pub(crate) fn record_forced_collection(&mut self, floor: Hlc) {
        self.forced = self.forced.max(floor);
        self.collecting(floor);
    }

    /// Returns the time up to which tombstones were forced out. Normally zero.
    pub(crate) fn forced(&self) -> Hlc {
        self.forced
    }

    /// Returns whether a dead entry for an absent key was here before and has been removed. `is_merged` says whether
    /// its writes are known to be merged by other evidence.
    pub(crate) fn is_collected(&self, entry: &Entry, is_merged: bool) -> bool {
        entry.newest().time <= self.collected && (is_merged || self.has_seen(entry))
    }

    /// Returns whether this node has already seen every write in `entry`. No write is later than the entry's
    /// newest stamp.
    fn has_seen(&self, entry: &Entry) -> bool {
        let newest = entry.newest().time;
        // The progress of a writer that has ended stays behind later changes of its entries. All owners have those
        // once the agreed time has passed them.
        let held = |actor: &ActorId| {
            self.held.get(actor).is_some_and(|held| newest <= *held)
                || newest <= self.agreed && !self.owners.contains_key(actor)
        };
        let mut writers = match entry.contents() {
            // A plain value or a tombstone contains nothing of the writes that it replaced.
            None => vec![entry.newest().actor],
            Some(_) => entry.writers().collect(),
        };
        writers.retain(|actor| *actor != self.me && *actor != Stamp::ZERO.actor);
        writers.iter().all(held)
    }

    /// Returns the time of an owner's latest report, or zero.
    pub(crate) fn reported_at(&self, owner: ActorId) -> Hlc {
        self.owners.get(&owner).map_or(Hlc::ZERO, |row| row.at)
    }

    /// Returns whether an incarnation is no owner, and had ended by `time` if it ever was one.
    pub(crate) fn had_ended(&self, actor: ActorId, time: Hlc) -> bool {
        actor != self.me
            && !self.owners.contains_key(&actor)
            && !self.lite.contains_key(&actor)
            && self.ended.get(&actor).is_none_or(|at| later(*at, self.own.delay) < time)
    }

    /// Returns the names of those of these incarnations that are owners, in order.
    pub(crate) fn names_of(&self, actors: &[ActorId]) -> Vec<NodeId> {
        let name = |actor: &ActorId| {
            if *actor == self.me {
                Some(self.node.clone())
            } else {
                self.owners.get(actor).map(|row| row.node.clone())
            }
        };
        BTreeSet::from_iter(actors.iter().filter_map(name)).into_iter().collect()
    }

    /// Returns the start of the oldest running transfer that is not a sweep.
    pub(crate) fn oldest_transfer(&self) -> Option<Instant> {
        self.deliveries.iter().min().copied()
    }
}

/// Returns `time` advanced by `by`.
pub(crate) fn later(time: Hlc, by: Duration) -> Hlc {
    let by_ms = u64::try_from(by.as_millis()).unwrap_or(u64::MAX);
    Hlc::from_parts(time.millis().saturating_add(by_ms), time.counter())
}

#[cfg(test)]
mod tests;
