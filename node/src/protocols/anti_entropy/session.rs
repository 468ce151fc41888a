//! The initiator's side of a sync session.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::reconcile::{Initiator, Position};
use rumour_crdt::{ActorId, Hlc, Stamp, reconcile};
use rumour_transport::NodeId;
use tokio::time::Instant;

use super::exchange::Exchange;
use super::listing::Listing;
use super::messages::{SyncReply, Terms};
use super::side::Side;
use super::{INVALID_COMPARISON, OUT_OF_ORDER, SyncRequest, WANT_LIMIT, digest_of};
use crate::cluster::configuration::Common;
use crate::cluster::slot_set::SlotSet;
use crate::protocols::anti_entropy::messages::RepeatedState;
use crate::replica::Replica;
use crate::replica::progress::OwnerTable;

/// Listing pauses while this many keys are waiting to be exchanged.
const LISTED_AHEAD: usize = 2 * WANT_LIMIT;
/// Interval at which a repair requests the keys with parked entries ahead of their turn.
const PARKED_INTERVAL: Duration = Duration::from_secs(2);
/// How often a repair requests those keys after its last entry, and again after the purges.
const PARKED_ROUNDS: u8 = 2;
const MOVED: &str = "slots are moving: the two nodes use different configurations";

/// A sync session, from the root comparison to the last entry.
///
/// [`step`](Self::step) returns the next action. Several requests may be in flight. Pass each response to
/// [`reply`](Self::reply) as it arrives, in any order. Dropping a session midway is safe.
pub(crate) struct SyncSession {
    peer: ActorId,
    salt: u64,
    scope: SyncScope,
    /// Whether debts must still be settled before the session ends.
    settles: bool,
    /// When the keys with parked entries are next requested during the listing, and how often they still are after it.
    parked_due: Option<Instant>,
    parked_rounds: u8,
    /// The slots that both nodes hold.
    slots: SlotSet,
    /// The terms from which both nodes derive their common slots.
    common: Common,
    /// The peer's own `answerer_moved_on`, if it rejected the initial terms.
    peer_moved_on: Option<bool>,
    /// The time up to which this node has delivered its writes in foreign slots to their owners.
    given: Hlc,
    comparison: Initiator,
    /// Differing keys that have not been examined yet.
    found: VecDeque<Position>,
    /// The listing of slots with too many differences. Set when the comparison is complete.
    listing: Option<Listing>,
    pub(super) exchange: Exchange,
    /// Whether this node sent its owner table, which holds the progress of all owners.
    has_sent_table: bool,
    /// Whether the peer sent its owner table.
    has_received_table: bool,
    /// Incarnations in the peer's owner table that have ended.
    ended: Vec<ActorId>,
    latest: Latest,
    /// Unanswered requests by request number.
    asked: BTreeMap<u32, Latest>,
    next_number: u32,
}

/// Which differences a session repairs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SyncScope {
    /// All of them, except keys that a full node has evicted after it had confirmed them.
    Full,
    /// None that eviction explains. Most routine sessions only advance the watermarks, and compare nothing.
    Routine { compares: bool },
    /// Lists slots that this node has given up. Such a session proves nothing about the slots that both hold.
    Former,
}

impl SyncScope {
    /// Returns whether the session compares the digests of all common slots.
    pub(super) fn compares(self) -> bool {
        matches!(self, Self::Full | Self::Routine { compares: true })
    }
}

/// A request type. The type of the latest request is the phase of the session.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Latest {
    None,
    Root,
    Compare,
    Versions,
    Exchange,
    Done,
}

/// Statistics of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Report {
    /// Keys that were found to differ.
    pub(crate) found: u64,
    /// Slots with so many differences that all their keys were listed.
    pub(crate) listed: u64,
    /// Received entries that changed the local state.
    pub(crate) received: u64,
    /// Entries that were sent.
    pub(crate) sent: u64,
    /// Keys handed to replication, in either direction, because they are too large for a message.
    pub(crate) handed: u64,
    /// Whether a local entry was left out, because it is too recent or the peer refused it.
    pub(crate) left_out: bool,
    /// Whether the peer has seen everything that this node held at the start, except evicted entries, and large ones
    /// that this node keeps until their owners have them.
    pub(crate) shown: bool,
    /// Requests made.
    pub(crate) round_trips: u64,
}

/// The next action in a session.
pub(crate) enum Step {
    /// More work remains. Continue after yielding to other tasks.
    Working,
    /// Send this request, and pass its reply back with the request number.
    Send(u32, SyncRequest),
    /// No request is in flight. Compare the large keys that differ, then continue.
    CompareLarge,
    /// All entries are exchanged. Settle debts with the peer, then continue.
    Settle,
    /// Wait for the next reply.
    Wait,
    /// The session is over.
    Done(Report),
}

impl SyncSession {
    /// Creates a session with the given node and incarnation. `salt` should differ between sessions, so that
    /// fingerprint collisions do not repeat. With `skip_young`, the session skips recent entries, which
    /// replication is already delivering.
    pub(crate) fn new(node: NodeId, peer: ActorId, salt: u64, skip_young: bool) -> Self {
        Self {
            peer,
            salt,
            scope: SyncScope::Full,
            settles: false,
            parked_due: None,
            parked_rounds: 0,
            slots: SlotSet::none(),
            common: Common::default(),
            peer_moved_on: None,
            given: Hlc::ZERO,
            comparison: Initiator::new(Vec::new(), salt),
            found: VecDeque::new(),
            listing: None,
            exchange: Exchange::new(node, peer, skip_young),
            has_sent_table: false,
            has_received_table: false,
            ended: Vec::new(),
            latest: Latest::None,
            asked: BTreeMap::new(),
            next_number: 0,
        }
    }

    /// Sets the scope of a session in a cluster that evicts.
    pub(crate) fn with_scope(mut self, scope: SyncScope) -> Self {
        self.exchange.is_routine = matches!(scope, SyncScope::Routine { .. });
        let settles = !self.exchange.is_routine;
        self.exchange.awaits_handed = settles;
        let parked_rounds = if settles { PARKED_ROUNDS } else { 0 };
        Self { scope, settles, parked_rounds, ..self }
    }

    /// Makes this a session over slots that this node has given up. It fails unless the peer has the same
    /// configuration at its end.
    pub(crate) fn over_former(self, replica: &Replica, slots: &SlotSet) -> Self {
        let common = replica.cluster.lock().common(replica.incarnation, self.peer.get());
        let listing = Some(Listing::new(&Vec::from_iter(slots.iter())));
        Self { scope: SyncScope::Former, latest: Latest::Versions, listing, common, ..self }
    }

    /// Sets how often the limits of a message's size are halved.
    pub(crate) fn shrink_messages(&mut self, halvings: u8) {
        self.exchange.halvings = halvings;
    }

    /// Returns the slots that the session covers.
    pub(crate) fn slots(&self) -> &SlotSet {
        &self.slots
    }

    /// Returns the statistics so far.
    pub(crate) fn report(&self) -> Report {
        self.exchange.report
    }

    /// Does about one millisecond of work. Returns the next action, or the reason for aborting the session.
    pub(crate) fn step(&mut self, replica: &Replica, now: Instant) -> Result<Step, &'static str> {
        if self.must_await_reply() {
            return Ok(Step::Wait);
        }
        match self.latest {
            Latest::None => {
                let request = self.root(replica, now);
                return Ok(self.send(Latest::Root, request));
            }
            Latest::Done if self.scope == SyncScope::Former => return Ok(Step::Done(self.report())),
            Latest::Done => return self.end(replica),
            _ => {}
        }
        if self.is_exchange_due() {
            let request = self.exchange.request(replica, self.next_number, now);
            return Ok(self.send(Latest::Exchange, request));
        }
        if !self.found.is_empty() {
            let count = self.found.len().min(WANT_LIMIT);
            for at in self.found.drain(..count) {
                self.exchange.differs(replica, at, |version| self.comparison.is_only_local(at, version));
            }
            return Ok(Step::Working);
        }
        if self.exchange.waiting() < LISTED_AHEAD
            && let Some(request) = self.listing.as_mut().and_then(Listing::request)
        {
            if self.settles && now >= *self.parked_due.get_or_insert(now + PARKED_INTERVAL) {
                self.parked_due = None;
                self.exchange.want_parked(replica, &self.slots);
            }
            return Ok(self.send(Latest::Versions, request));
        }
        if self.exchange.merge(replica) {
            return Ok(Step::Working);
        }
        if !self.asked.is_empty() {
            return Ok(Step::Wait);
        }
        if self.listing.is_some() && !self.exchange.large.is_empty() {
            self.latest = Latest::Exchange;
            return Ok(Step::CompareLarge);
        }
        if self.listing.is_some() {
            return self.finish(replica, now);
        }
        Ok(match self.comparison.step(&replica.store) {
            reconcile::Step::Working => Step::Working,
            reconcile::Step::Ask(compared) => {
                let request = SyncRequest::Compare { common: self.common, compared: compared.into() };
                self.send(Latest::Compare, request)
            }
            reconcile::Step::Found(found) => {
                self.exchange.report.found += found.len() as u64;
                self.found = found.into();
                Step::Working
            }
            reconcile::Step::Done => {
                // List the slots that the comparison did not resolve.
                let to_list = self.comparison.to_list();
                replica.counters.sync_slots_listed.add(to_list.len() as u64);
                self.exchange.report.listed = to_list.len() as u64;
                self.listing = Some(Listing::new(to_list));
                Step::Working
            }
        })
    }

    /// Returns whether a request in flight blocks the session. Listing and exchange requests do not.
    fn must_await_reply(&self) -> bool {
        self.asked.values().any(|asked| !matches!(asked, Latest::Versions | Latest::Exchange))
    }

    /// Returns whether the next step builds an exchange request.
    pub(super) fn is_exchange_next(&self) -> bool {
        !self.must_await_reply()
            && !matches!(self.latest, Latest::None | Latest::Done)
            && self.is_exchange_due()
    }

    fn is_exchange_due(&self) -> bool {
        // A request for only a few keys is wasteful while more are expected.
        let is_worth_it = self.exchange.waiting() >= WANT_LIMIT
            || self.found.is_empty() && !self.listing.as_ref().is_some_and(Listing::goes_on);
        is_worth_it && self.exchange.can_send_request()
    }

    /// Returns the keys that the next step sends. The caller must first load any that are on disk.
    pub(crate) fn next_keys_to_send(&self) -> Vec<Position> {
        if self.is_exchange_due() { self.exchange.positions_to_send() } else { Vec::new() }
    }

    /// Limits the next request to the first `keys` of the keys about to be sent, because the rest are not
    /// loaded yet.
    pub(crate) fn limit_next_send(&mut self, keys: usize) {
        self.exchange.give_limit = keys;
    }

    /// Limits the rest of the session to one exchange request in flight.
    pub(crate) fn slow_down(&mut self) {
        self.exchange.slow_down();
    }

    /// Merges a batch of the received entries. Returns whether there were any.
    pub(crate) fn merge(&mut self, replica: &Replica) -> bool {
        self.exchange.merge(replica)
    }

    /// Returns the next action once all entries are exchanged.
    fn finish(&mut self, replica: &Replica, now: Instant) -> Result<Step, &'static str> {
        if self.parked_rounds > 0 && self.exchange.want_parked(replica, &self.slots) {
            self.parked_rounds -= 1;
            return Ok(Step::Working);
        }
        if std::mem::take(&mut self.settles) {
            self.parked_rounds = PARKED_ROUNDS;
            return Ok(Step::Settle);
        }
        // The peer draws its own conclusions from equal roots, so no final request is needed.
        if self.latest == Latest::Root
            && self.ended.is_empty()
            && self.has_received_table == self.has_sent_table
        {
            return self.end(replica);
        }
        let request = self.done(replica, now);
        Ok(self.send(Latest::Done, request))
    }

    fn send(&mut self, latest: Latest, request: SyncRequest) -> Step {
        self.latest = latest;
        self.exchange.report.round_trips += 1;
        let number = self.next_number;
        self.next_number += 1;
        self.asked.insert(number, latest);
        Step::Send(number, request)
    }

    /// Builds the first request. Called a second time if the peer has different terms.
    fn root(&mut self, replica: &Replica, now: Instant) -> SyncRequest {
        // Both sides collect tombstones before comparing, so that they agree on which are gone.
        replica.collect(now);
        let clock = replica.clock.send_time();
        self.has_sent_table = self.peer_moved_on.is_some() || replica.should_send_progress(now);
        let flushed = replica.store.flushed();
        let repeated = self
            .has_sent_table
            .then(|| RepeatedState { flushed, owners: replica.progress().publish_table(now, clock) });
        self.given = replica.given(clock);
        let held = replica.progress().seen_times();
        self.exchange.begin(replica, Side::new(clock, held));
        self.slots = {
            let cluster = replica.cluster.lock();
            let peer = self.peer.get();
            let common = cluster.common(replica.incarnation, peer);
            let answerer_moved_on = self.peer_moved_on.unwrap_or(common.answerer_moved_on);
            self.common = Common { answerer_moved_on, ..common };
            cluster.slots_in_common(&self.common, replica.incarnation, peer)
        };
        let common = self.common;
        let terms = match repeated {
            Some(repeated) => Terms::Full { common, repeated },
            None => Terms::Digest(digest_of(flushed, &common)),
        };
        let compared_slots = if self.scope.compares() { self.slots.iter().collect() } else { Vec::new() };
        self.comparison = Initiator::new(compared_slots, self.salt);
        // Unequal roots would prove nothing to the peer, so a routine session compares only in its next request.
        let compared = match (!self.exchange.is_routine).then(|| self.comparison.step(&replica.store)) {
            Some(reconcile::Step::Ask(compared)) => compared.into(),
            _ => Bytes::new(),
        };
        SyncRequest::Root { clock: self.given.min(replica.confirmed_for(self.peer)), terms, compared }
    }

    /// Handles the reply to request `number`, or returns why it is invalid.
    pub(crate) fn reply(
        &mut self,
        replica: &Replica,
        number: u32,
        reply: SyncReply,
        now: Instant,
    ) -> Result<(), &'static str> {
        let asked = self.asked.remove(&number).ok_or(OUT_OF_ORDER)?;
        match (asked, reply) {
            (_, SyncReply::Moved) => Err(MOVED),
            (Latest::Root, SyncReply::Terms { clock, flushed, common }) => {
                replica.follow(clock, flushed);
                if common.by != self.common.by || self.peer_moved_on.is_some() {
                    return Err(MOVED);
                }
                self.peer_moved_on = Some(common.answerer_moved_on);
                self.latest = Latest::None;
                Ok(())
            }
            (Latest::Root, SyncReply::Root { clock, given, repeated, compared }) => {
                replica.follow(clock, repeated.as_ref().map_or(Stamp::ZERO, |repeated| repeated.flushed));
                self.has_received_table = repeated.is_some();
                let owners = repeated.map(|repeated| repeated.owners).unwrap_or_default();
                if self.has_received_table {
                    self.ended = replica.progress().merge_table(&owners, replica.clock.send_time());
                    replica.collect(now);
                }
                self.exchange.theirs = Side::new(clock, owners.held);
                self.exchange.theirs.until = given.unwrap_or(clock);
                if compared.is_empty() {
                    Ok(())
                } else {
                    self.comparison.answer(&compared).map_err(|_| INVALID_COMPARISON)
                }
            }
            (Latest::Compare, SyncReply::Compare { compared }) => {
                self.comparison.answer(&compared).map_err(|_| INVALID_COMPARISON)
            }
            (Latest::Versions, reply) => {
                let listing = self.listing.as_mut().ok_or(OUT_OF_ORDER)?;
                listing.reply(replica, reply, &mut self.exchange)
            }
            (Latest::Exchange, reply) => self.exchange.reply(replica, number, reply, now),
            (Latest::Done, SyncReply::Done) => Ok(()),
            _ => Err(OUT_OF_ORDER),
        }
    }

    /// Builds the last request, without which the peer would not know that it has seen everything.
    fn done(&mut self, replica: &Replica, now: Instant) -> SyncRequest {
        let mut owners = OwnerTable::default();
        if self.has_received_table {
            if !self.has_sent_table {
                owners = replica.progress().publish_table(now, replica.clock.send_time());
            }
            // Use the values from before the comparison.
            owners.held = std::mem::take(&mut self.exchange.mine.held);
        }
        owners.ended = std::mem::take(&mut self.ended);
        let gone = std::mem::take(&mut self.exchange.gone);
        let until = match self.scope {
            // The root request of a routine session has already proved all that the session can.
            SyncScope::Routine { .. } | SyncScope::Former => Hlc::ZERO,
            SyncScope::Full => self.exchange.mine.until.min(self.given).min(replica.confirmed_for(self.peer)),
        };
        SyncRequest::Done { until, owners, common: self.common, gone }
    }

    /// Ends the session and records in the watermarks what this node has seen.
    fn end(&mut self, replica: &Replica) -> Result<Step, &'static str> {
        let now = replica.cluster.lock().common(replica.incarnation, self.peer.get());
        if (now.by, now.asker_moved_on) != (self.common.by, self.common.asker_moved_on) {
            return Err(MOVED);
        }
        let Exchange { began, mine, theirs, report, .. } = &mut self.exchange;
        let is_routine = matches!(self.scope, SyncScope::Routine { .. });
        let proves = self.common.proves() && !(is_routine && replica.progress().needs_repair(self.peer));
        report.shown = !is_routine && mine.asked >= *began;
        if !is_routine && theirs.asked > Hlc::ZERO {
            replica.filling.lock().record_filled(&self.slots);
        }
        if !is_routine {
            replica.progress().handle_pulled(self.peer, theirs.asked);
        }
        if proves {
            replica.progress().handle_synced(self.peer, theirs.until, &theirs.held);
        }
        Ok(Step::Done(*report))
    }
}
