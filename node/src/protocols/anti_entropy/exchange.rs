//! The initiator's side of the two-way entry exchange in a session, and what each side has seen as a result.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::reconcile::Position;
use rumour_crdt::{ActorId, Entry, Hlc, Stamp};
use rumour_transport::NodeId;
use tokio::time::Instant;

use super::large::{DifferingKey, Remainder};
use super::messages::SyncReply;
use super::side::Side;
use super::{
    Collected, OUT_OF_ORDER, Report, SETTLED_AFTER, STALE, SyncRequest, Taken, WANT_LIMIT, collect, merge,
};
use crate::base::fault_points::Limit;
use crate::cluster::slot_set::SlotSet;
use crate::protocols::reads::ReadKey;
use crate::protocols::replication::LARGE_ENTRY_BYTES;
use crate::replica::Replica;
use crate::replica::progress::{CollectedKey, MayLack};
use crate::replica::store::{Copies, EntrySender, Found};

/// Maximum number of requests whose entries are not fully merged. With two, one reply is merged while the
/// next is in flight. The limit drops to one if replies take longer than [`QUICK`], because two replies would
/// share the link and both could be stale on arrival.
const IN_FLIGHT_LIMIT: usize = 2;
const QUICK: Duration = Duration::from_secs(1);
/// Maximum number of entries merged per step, which bounds the time that other tasks are blocked to about 0.5
/// ms.
const MERGED_LIMIT: usize = 512;

/// The pending work and the results of an exchange.
pub(super) struct Exchange {
    peer: NodeId,
    /// The peer's incarnation.
    actor: ActorId,
    skip_young: bool,
    /// Whether all local entries are left out.
    pub(super) is_inbound: bool,
    /// How often the limits of a message's size are halved.
    pub(super) halvings: u8,
    /// This node's clock when the session began.
    pub(super) began: Hlc,
    want: VecDeque<Position>,
    give: VecDeque<Position>,
    /// Maximum number of positions from `give` to send in the next request.
    pub(super) give_limit: usize,
    /// Unanswered requests by request number.
    asked: BTreeMap<u32, Asked>,
    /// Maximum number of requests in flight. One until a fast reply shows that more are safe.
    limit: usize,
    /// Whether the link has proved too slow for a second request in flight.
    is_slow: bool,
    arrived: VecDeque<Arrived>,
    /// Whether to skip every key that the other side may have evicted, even if it has not confirmed the key.
    pub(super) is_routine: bool,
    /// The keys to skip if the peer lacks them but has confirmed them.
    peer_may_lack: MayLack,
    /// Whether the session ends only after replication has delivered the entries handed to it, and debts are settled.
    pub(super) settles: bool,
    /// The keys that the peer has handed to replication in this session.
    handed: BTreeSet<Position>,
    /// The large keys that wait to be compared.
    pub(super) large: Vec<DifferingKey>,
    /// The keys that were set aside because a writer is sending them. `None` unless the session copies for a fill.
    pub(super) set_aside: Option<BTreeSet<Position>>,
    /// The large keys of which the peer's copy has nothing that this node needs.
    superseding: BTreeSet<Position>,
    /// Entries from the peer that are dead here, to be reported in the next request.
    pub(super) gone: Vec<CollectedKey>,
    pub(super) mine: Side,
    pub(super) theirs: Side,
    pub(super) report: Report,
}

/// The contents of a request that is in flight.
struct Asked {
    at: Instant,
    want: Vec<Position>,
    given: BTreeSet<Position>,
}

/// Entries of a reply that are not merged yet.
struct Arrived {
    entries: std::vec::IntoIter<(Bytes, Entry)>,
    sender: EntrySender,
}

impl Exchange {
    /// Creates an exchange. With `skip_young`, it skips recent entries, which replication is already
    /// delivering.
    pub(super) fn new(peer: NodeId, actor: ActorId, skip_young: bool) -> Self {
        Self {
            peer,
            actor,
            skip_young,
            is_inbound: false,
            halvings: 0,
            began: Hlc::ZERO,
            want: VecDeque::new(),
            give: VecDeque::new(),
            give_limit: WANT_LIMIT,
            asked: BTreeMap::new(),
            limit: 1,
            is_slow: false,
            arrived: VecDeque::new(),
            is_routine: false,
            peer_may_lack: MayLack::Nothing,
            settles: false,
            handed: BTreeSet::new(),
            large: Vec::new(),
            set_aside: None,
            superseding: BTreeSet::new(),
            gone: Vec::new(),
            mine: Side::default(),
            theirs: Side::default(),
            report: Report::default(),
        }
    }

    /// Starts the session. `mine` is this node's side, with nothing left out yet.
    pub(super) fn begin(&mut self, replica: &Replica, mine: Side) {
        self.peer_may_lack = replica.store.capacity_of(self.actor).may_lack;
        self.began = mine.until;
        self.mine = mine;
    }

    /// Queues a position that a comparison has found. `is_only_local` returns for the local version whether the peer
    /// lacks the key.
    pub(super) fn differs(
        &mut self,
        replica: &Replica,
        at: Position,
        is_only_local: impl FnOnce(u64) -> bool,
    ) {
        let on_disk = || Some(replica.store.on_disk_at(at, replica.clock.due_ms())?.version);
        let Some(version) = replica.store.version_at(at).or_else(on_disk) else {
            return self.handle_absent(replica, at);
        };
        if is_only_local(version) && self.may_lack(replica, at) {
            return;
        }
        if !self.give(replica, at) {
            self.want(at);
        }
    }

    /// Returns whether a key that only this node holds need not be sent, because the peer has evicted it. In a routine
    /// session, a peer that cannot have done so fetches the key itself.
    pub(super) fn may_lack(&self, replica: &Replica, at: Position) -> bool {
        self.is_routine && !replica.store.is_exempt_from_eviction(at)
            || replica.store.may_omit_for(self.actor, self.peer_may_lack, at)
    }

    /// Handles a key that only the peer holds.
    pub(super) fn handle_absent(&mut self, replica: &Replica, at: Position) {
        replica.store.comparisons().note_held_elsewhere(at.hash);
        if !self.is_routine || !replica.store.may_have_evicted_in(at.slot) {
            self.want(at);
        }
    }

    /// Queues a request for the peer's entry at this position, which this node may lack.
    pub(super) fn want(&mut self, at: Position) {
        self.want.push_back(at);
    }

    /// Queues requests for the keys in `slots` whose parked entries wait for a copy. Returns whether there are any.
    pub(super) fn want_parked(&mut self, replica: &Replica, slots: &SlotSet) -> bool {
        let mut parked = replica.store.move_protection().parked_keys();
        parked.retain(|at| {
            slots.contains(at.slot)
                && !self.handed.contains(at)
                && replica.progress().covers_copy(self.actor, at.slot, self.began)
        });
        self.want.extend(&parked);
        !parked.is_empty()
    }

    /// Queues a position at which each side may lack the other's entry. Returns whether this node holds
    /// anything there.
    pub(super) fn give(&mut self, replica: &Replica, at: Position) -> bool {
        let newest = replica.store.newest_at(at);
        let settled_before_ms = replica.clock.now_ms().saturating_sub(SETTLED_AFTER.as_millis() as u64);
        if newest.is_empty() && replica.store.on_disk_at(at, replica.clock.due_ms()).is_none() {
            return false;
        }
        let recent = lowest_if_recent(&newest, settled_before_ms).filter(|_| self.skip_young);
        let left_out_from = if self.is_inbound { Some(Hlc::ZERO) } else { recent };
        if let Some(stamp) = left_out_from {
            self.mine.leave_out(stamp);
            self.report.left_out = true;
        }
        let is_left_out = left_out_from.is_some();
        let is_just_replaced = |epoch: &Hlc| {
            recent.is_some() && epoch.millis() > settled_before_ms && replica.cluster.lock().has_caught_up()
        };
        match large_key_at(replica, at) {
            Some(key) => match replica.store.epoch_of(&key.name).filter(is_just_replaced) {
                // Only the peer's later writes matter, and replication is delivering them.
                Some(epoch) => self.theirs.leave_out(epoch),
                None => self.large.push(DifferingKey { key, is_left_out }),
            },
            // A key in use still needs repair, because changes in flight are lost if their writer crashes.
            None if is_left_out => self.want(at),
            None => self.give.push_back(at),
        }
        true
    }

    /// Queues the copies of a large key that must be sent whole after its comparison.
    pub(super) fn resume(&mut self, differing: &DifferingKey, remainder: Remainder) {
        let at = differing.key.at;
        match remainder {
            Remainder::Both if !differing.is_left_out => self.give.push_back(at),
            Remainder::Mine if !differing.is_left_out => {
                self.superseding.insert(at);
                self.give.push_back(at);
            }
            Remainder::Theirs | Remainder::Both => self.want(at),
            Remainder::Mine | Remainder::Neither => {}
        }
    }

    /// Returns the number of keys waiting to be exchanged.
    pub(super) fn waiting(&self) -> usize {
        self.want.len().max(self.give.len())
    }

    /// Returns whether there is anything to exchange and the in-flight limit allows another request.
    pub(super) fn can_send_request(&self) -> bool {
        self.waiting() > 0 && self.asked.len() + self.arrived.len() < self.limit
    }

    /// Returns the positions whose entries the next request would send.
    pub(super) fn positions_to_send(&self) -> Vec<Position> {
        self.give.iter().take(WANT_LIMIT).copied().collect()
    }

    /// Builds the next request.
    pub(super) fn request(&mut self, replica: &Replica, number: u32, now: Instant) -> SyncRequest {
        let count = self.give.len().min(self.give_limit);
        let give = &self.give.make_contiguous()[..count];
        let clock = replica.clock.send_time();
        let Collected { entries, answered, handed, handed_keys, absent } =
            collect(replica, &self.peer, give, self.halvings, |_| false);
        let given = self.give.drain(..answered).collect();
        self.report.sent += entries.len() as u64;
        self.report.handed += handed.len() as u64;
        if !handed.is_empty() && !self.settles {
            // A large key in use differs in every session, so it must not keep this node from giving up its slot.
            // The node keeps such a key until the owners have it.
            let held = handed_keys.iter().filter(|key| !replica.store.slots.is_foreign(key));
            held.for_each(|key| replica.foreign_copies().keep_unsent(key));
            self.mine.hand_over(Hlc::MAX);
        }
        self.want.extend(handed.iter().filter(|at| !self.superseding.contains(at)));
        // The peer answers each entry with its own. If the entry has gone since it was queued, the session would
        // otherwise count the peer's as merged without having seen it.
        self.want.extend(absent);
        let want_limit =
            replica.store.fault_points().limit(Limit::SyncWantedKeys, WANT_LIMIT >> self.halvings);
        let mut want: Vec<_> = self.want.drain(..self.want.len().min(want_limit)).collect();
        want.retain(|at| !self.try_set_aside(replica, *at));
        self.asked.insert(number, Asked { at: now, want: want.clone(), given });
        let gone = std::mem::take(&mut self.gone);
        SyncRequest::Exchange { clock, entries, halvings: self.halvings, want, gone }
    }

    /// Queues a key for comparison instead of copying it, if it was requested from its writer and may be large.
    fn try_set_aside(&mut self, replica: &Replica, at: Position) -> bool {
        let Some(set_aside) = &mut self.set_aside else { return false };
        let Some(name) = replica.handed.requested_at(at) else { return false };
        let is_small = (1..LARGE_ENTRY_BYTES).contains(&replica.store.message_bytes_at(at));
        if is_small || !set_aside.insert(at) {
            return false;
        }
        self.large.push(DifferingKey { key: ReadKey { name, at }, is_left_out: false });
        true
    }

    /// Handles the reply to a request, or returns why it is invalid. Its entries must then be
    /// [merged](Self::merge).
    pub(super) fn reply(
        &mut self,
        replica: &Replica,
        number: u32,
        reply: SyncReply,
        now: Instant,
    ) -> Result<(), &'static str> {
        let SyncReply::Exchange { clock, entries, answered, merged, refused, gone, handed, .. } = reply
        else {
            return Err(OUT_OF_ORDER);
        };
        let Asked { at, mut want, given } = self.asked.remove(&number).ok_or(OUT_OF_ORDER)?;
        if now.saturating_duration_since(at) <= QUICK && !self.is_slow {
            self.limit = IN_FLIGHT_LIMIT;
        } else {
            self.slow_down();
        }
        let answered = answered as usize;
        // A reply that answers none of the requested positions would keep the session running forever.
        if answered > want.len() || (answered == 0 && !want.is_empty()) {
            return Err("the reply does not answer the requested positions");
        }
        if replica.is_stale(clock) {
            return Err(STALE);
        }
        want.drain(answered..).rev().for_each(|at| self.want.push_front(at));
        if !merged.iter().all(|at| given.contains(at)) {
            return Err("the reply refers to entries that were not sent");
        }
        replica.follow(clock, Stamp::ZERO);
        replica.remove_reported_dead(&gone);
        if let Some(refused) = refused {
            self.mine.leave_out(refused);
            self.report.left_out = true;
        }
        self.want.extend(merged);
        self.handed.extend(&handed);
        self.report.handed += handed.len() as u64;
        if !handed.is_empty() && !self.settles {
            let brought = handed.iter().map(|at| replica.handed.handed(self.actor, *at, clock)).min();
            self.theirs.hand_over(brought.unwrap_or_default());
            replica.expect_arrival(handed);
        }
        self.arrived.push_back(Arrived {
            entries: entries.into_iter(),
            sender: EntrySender { actor: self.actor, read: clock },
        });
        Ok(())
    }

    /// Limits the rest of the session to one request in flight.
    pub(super) fn slow_down(&mut self) {
        self.is_slow = true;
        self.limit = 1;
    }

    /// Merges a batch of the received entries. Returns whether there were any.
    pub(super) fn merge(&mut self, replica: &Replica) -> bool {
        let Some(Arrived { entries, sender }) = self.arrived.front_mut() else { return false };
        let limit = replica.store.fault_points().limit(Limit::SyncMergedEntries, MERGED_LIMIT);
        let Taken { changed, refused, gone } = merge(replica, *sender, entries.take(limit));
        if entries.len() == 0 {
            self.arrived.pop_front();
        }
        if let Some(refused) = refused {
            self.theirs.leave_out(refused);
        }
        self.report.received += changed;
        self.gone.extend(gone);
        true
    }
}

/// Returns the key in memory at a position if it is large, and the only one there.
fn large_key_at(replica: &Replica, at: Position) -> Option<ReadKey> {
    if replica.store.message_bytes_at(at) < LARGE_ENTRY_BYTES {
        return None;
    }
    match replica.store.entries_at(at, 0, replica.clock.due_ms(), &mut Copies::default()) {
        Found::TooLarge(mut keys) if keys.len() == 1 => keys.pop().map(|name| ReadKey { name, at }),
        _ => None,
    }
}

/// Returns the lowest time in `newest` if all of the stamps are later than `settled_before_ms`.
fn lowest_if_recent(newest: &[Stamp], settled_before_ms: u64) -> Option<Hlc> {
    let lowest = newest.iter().map(|stamp| stamp.time).min()?;
    (lowest.millis() > settled_before_ms).then_some(lowest)
}
