//! The initiator's side of a sync session, as a state machine that sends nothing itself.
//!
//! ```text
//!  Opening ──> AwaitingRoot ──> Comparing ──> Listing ──> Finishing ──> Closing
//!     ^             │           └────── entries are exchanged ──────┘
//!     └─────────────┘ once, if the peer has other terms
//! ```
//!
//! [`Phase`] says what each does. Equal stores need one round trip: the roots match, the next three phases find no
//! work, and the closing request is left out. A session over former slots begins with the listing.

mod closing;
mod opening;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rumour_crdt::reconcile::{Initiator, Position};
use rumour_crdt::{ActorId, Hlc, reconcile};
use rumour_transport::NodeId;
use tokio::time::Instant;

use super::exchange::Exchange;
use super::listing::Listing;
use super::messages::SyncReply;
use super::{INVALID_COMPARISON, OUT_OF_ORDER, SyncRequest, WANT_LIMIT};
use crate::cluster::configuration::Common;
use crate::cluster::slot_set::SlotSet;
use crate::replica::Replica;

/// Listing pauses while this many keys are waiting to be exchanged.
const LISTED_AHEAD: usize = 2 * WANT_LIMIT;
/// Interval at which a repair requests the keys with parked entries ahead of their turn.
const PARKED_INTERVAL: Duration = Duration::from_secs(2);
/// How often a repair requests those keys after its last entry, and again after the purges.
const PARKED_ROUNDS: u8 = 2;
const MOVED: &str = "slots are moving: the two nodes use different configurations";

/// A sync session, from the root comparison to the last entry.
///
/// [`poll`](Self::poll) returns the next action. Several requests may be in flight. Pass each response to
/// [`handle_reply`](Self::handle_reply) as it arrives, in any order. Dropping a session midway is safe.
pub(crate) struct SyncSession {
    peer: ActorId,
    salt: u64,
    scope: SyncScope,
    phase: Phase,
    basis: Basis,
    pub(super) exchange: Exchange,
    /// Unanswered requests by request number.
    asked: BTreeMap<u32, Request>,
    next_number: u32,
    /// Whether nothing but the roots has been compared.
    has_only_roots: bool,
}

enum Phase {
    /// The next request proposes the terms, and carries this node's root digest.
    Opening {
        /// The peer's own `answerer_has_released`, if it has rejected the first terms.
        peer_has_released: Option<bool>,
    },
    /// The peer replies with its root, or with other terms.
    AwaitingRoot { comparison: Initiator, is_second_attempt: bool },
    /// Digests and sketches narrow the difference down to keys.
    Comparing {
        comparison: Initiator,
        /// The differing keys that have not been examined yet.
        found: VecDeque<Position>,
    },
    /// The slots with too many differences for a sketch are compared key by key.
    Listing {
        listing: Listing,
        /// When the keys with parked entries are next requested.
        parked_due: Option<Instant>,
    },
    /// All differences are known. The session completes the large keys and the parked ones, and settles debts.
    Finishing {
        /// How often the keys with parked entries may still be requested.
        parked_rounds: u8,
        must_settle: bool,
    },
    /// The last request has been sent, which tells the peer how much it has seen.
    Closing,
}

/// The results of the opening, on which the later phases rely.
struct Basis {
    /// The terms from which both nodes derive their common slots.
    common: Common,
    /// The slots that both nodes hold.
    slots: SlotSet,
    /// The time up to which this node has delivered its writes in foreign slots to their owners.
    given: Hlc,
    /// Whether this node sent its owner table, which holds the progress of all owners.
    has_sent_table: bool,
    /// Whether the peer sent its owner table.
    has_received_table: bool,
    /// Incarnations in the peer's owner table that have ended.
    ended: Vec<ActorId>,
}

/// The type of a request in flight.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Request {
    Root,
    Compare,
    Versions,
    Exchange,
    Done,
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
        let basis = Basis {
            common: Common::default(),
            slots: SlotSet::none(),
            given: Hlc::ZERO,
            has_sent_table: false,
            has_received_table: false,
            ended: Vec::new(),
        };
        Self {
            peer,
            salt,
            scope: SyncScope::Full,
            phase: Phase::Opening { peer_has_released: None },
            basis,
            exchange: Exchange::new(node, peer, skip_young),
            asked: BTreeMap::new(),
            next_number: 0,
            has_only_roots: true,
        }
    }

    /// Sets the scope of a session in a cluster that evicts.
    pub(crate) fn with_scope(mut self, scope: SyncScope) -> Self {
        self.exchange.is_routine = matches!(scope, SyncScope::Routine { .. });
        self.exchange.settles = !self.exchange.is_routine;
        Self { scope, ..self }
    }

    /// Makes this a session over slots that this node has given up. It fails unless the peer has the same
    /// configuration at its end.
    pub(crate) fn over_former(mut self, replica: &Replica, slots: &SlotSet) -> Self {
        self.basis.common = replica.cluster.lock().common(replica.incarnation, self.peer.get());
        let phase = Phase::Listing { listing: Listing::new(slots.clone()), parked_due: None };
        Self { scope: SyncScope::Former, phase, has_only_roots: false, ..self }
    }

    /// Sets how often the limits of a message's size are halved.
    pub(crate) fn shrink_messages(&mut self, halvings: u8) {
        self.exchange.halvings = halvings;
    }

    /// Returns the slots that the session covers.
    pub(crate) fn slots(&self) -> &SlotSet {
        &self.basis.slots
    }

    /// Returns the statistics so far.
    pub(crate) fn report(&self) -> Report {
        self.exchange.report
    }

    /// Does about one millisecond of work. Returns the next action, or the reason for aborting the session.
    pub(crate) fn poll(&mut self, replica: &Replica, now: Instant) -> Result<Step, &'static str> {
        if self.must_await_reply() {
            return Ok(Step::Wait);
        }
        if self.is_exchange_next() {
            let request = self.exchange.request(replica, self.next_number, now);
            return Ok(self.send(Request::Exchange, request));
        }
        if let Some(step) = self.find_more_keys(replica, now) {
            return Ok(step);
        }
        if self.exchange.merge(replica) {
            return Ok(Step::Working);
        }
        if !self.asked.is_empty() {
            return Ok(Step::Wait);
        }
        self.advance(replica, now)
    }

    /// Gives the exchange more differing keys, if the phase has any to offer.
    fn find_more_keys(&mut self, replica: &Replica, now: Instant) -> Option<Step> {
        match &mut self.phase {
            Phase::Comparing { comparison, found } if !found.is_empty() => {
                for at in found.drain(..found.len().min(WANT_LIMIT)) {
                    self.exchange.differs(replica, at, |version| comparison.is_only_local(at, version));
                }
                Some(Step::Working)
            }
            Phase::Listing { listing, parked_due } if self.exchange.waiting() < LISTED_AHEAD => {
                let request = listing.request()?;
                if self.exchange.settles && now >= *parked_due.get_or_insert(now + PARKED_INTERVAL) {
                    *parked_due = None;
                    self.exchange.want_parked(replica, &self.basis.slots);
                }
                Some(self.send(Request::Versions, request))
            }
            _ => None,
        }
    }

    /// Takes the next step of the phase, once every key that was found so far has been exchanged.
    fn advance(&mut self, replica: &Replica, now: Instant) -> Result<Step, &'static str> {
        debug_assert!(self.asked.is_empty() && self.exchange.waiting() == 0, "the exchange is not idle");
        match &mut self.phase {
            &mut Phase::Opening { peer_has_released } => Ok(self.open(replica, peer_has_released, now)),
            Phase::AwaitingRoot { .. } => Err(OUT_OF_ORDER),
            Phase::Comparing { comparison, found } => Ok(match comparison.step(&replica.store) {
                reconcile::Step::Working => Step::Working,
                reconcile::Step::Ask(compared) => {
                    let request =
                        SyncRequest::Compare { common: self.basis.common, compared: compared.into() };
                    self.send(Request::Compare, request)
                }
                reconcile::Step::Found(keys) => {
                    self.exchange.report.found += keys.len() as u64;
                    *found = keys.into();
                    Step::Working
                }
                reconcile::Step::Done => {
                    let unresolved = comparison.to_list();
                    replica.counters.sync_slots_listed.add(unresolved.len() as u64);
                    self.exchange.report.listed = unresolved.len() as u64;
                    let listing = Listing::new(unresolved.iter().copied().collect());
                    self.phase = Phase::Listing { listing, parked_due: None };
                    Step::Working
                }
            }),
            Phase::Listing { listing, .. } => {
                debug_assert!(!listing.goes_on(), "the listing is incomplete");
                let parked_rounds = if self.exchange.settles { PARKED_ROUNDS } else { 0 };
                self.phase = Phase::Finishing { parked_rounds, must_settle: self.exchange.settles };
                self.advance(replica, now)
            }
            Phase::Finishing { .. } if !self.exchange.large.is_empty() => {
                self.has_only_roots = false;
                Ok(Step::CompareLarge)
            }
            Phase::Finishing { parked_rounds, must_settle } => {
                if *parked_rounds > 0 && self.exchange.want_parked(replica, &self.basis.slots) {
                    *parked_rounds -= 1;
                    Ok(Step::Working)
                } else if std::mem::take(must_settle) {
                    *parked_rounds = PARKED_ROUNDS;
                    Ok(Step::Settle)
                } else {
                    self.close(replica, now)
                }
            }
            Phase::Closing if self.scope == SyncScope::Former => Ok(Step::Done(self.report())),
            Phase::Closing => self.end(replica),
        }
    }

    /// Handles the reply to request `number`, or returns why it is invalid.
    pub(crate) fn handle_reply(
        &mut self,
        replica: &Replica,
        number: u32,
        reply: SyncReply,
        now: Instant,
    ) -> Result<(), &'static str> {
        let request = self.asked.remove(&number).ok_or(OUT_OF_ORDER)?;
        match (request, &mut self.phase, reply) {
            (_, _, SyncReply::Moved) => Err(MOVED),
            (Request::Root, _, reply) => self.handle_root_reply(replica, reply, now),
            (Request::Compare, Phase::Comparing { comparison, .. }, SyncReply::Compare { compared }) => {
                comparison.answer(&compared).map_err(|_| INVALID_COMPARISON)
            }
            (Request::Versions, Phase::Listing { listing, .. }, reply) => {
                listing.reply(replica, reply, &mut self.exchange)
            }
            (Request::Exchange, _, reply) => self.exchange.reply(replica, number, reply, now),
            (Request::Done, _, SyncReply::Done) => Ok(()),
            _ => Err(OUT_OF_ORDER),
        }
    }

    fn send(&mut self, kind: Request, request: SyncRequest) -> Step {
        self.has_only_roots &= kind == Request::Root;
        self.exchange.report.round_trips += 1;
        let number = self.next_number;
        self.next_number += 1;
        self.asked.insert(number, kind);
        Step::Send(number, request)
    }

    /// Returns whether a request in flight blocks the session. Listing and exchange requests do not.
    fn must_await_reply(&self) -> bool {
        self.asked.values().any(|asked| !matches!(asked, Request::Versions | Request::Exchange))
    }

    /// Returns whether the next step builds an exchange request.
    pub(super) fn is_exchange_next(&self) -> bool {
        !self.must_await_reply() && self.is_exchange_due()
    }

    fn is_exchange_due(&self) -> bool {
        let expects_more = match &self.phase {
            Phase::Opening { .. } | Phase::AwaitingRoot { .. } | Phase::Closing => return false,
            Phase::Comparing { found, .. } => !found.is_empty(),
            Phase::Listing { listing, .. } => listing.goes_on(),
            Phase::Finishing { .. } => false,
        };
        // A request for only a few keys is wasteful while more are expected.
        (self.exchange.waiting() >= WANT_LIMIT || !expects_more) && self.exchange.can_send_request()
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
}
