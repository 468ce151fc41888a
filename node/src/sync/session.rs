//! The side of a sync session that began it.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use rumour_crdt::reconcile::{self, Initiator, Position};
use rumour_crdt::{ActorId, Hlc, Stamp};
use rumour_transport::NodeId;
use tokio::time::Instant;

use super::exchange::Exchange;
use super::listing::Listing;
use super::side::Side;
use super::{NONSENSE, OUT_OF_TURN, WANT_LIMIT, digest_of};
use crate::cluster::configuration::Common;
use crate::cluster::slot_set::SlotSet;
use crate::engine::EngineState;
use crate::message::{OwnerTable, SyncReply, SyncRequest, Terms, Told};

/// Keys that may wait to be exchanged while more are listed.
const LISTED_AHEAD: usize = 2 * WANT_LIMIT;
/// Slots that a routine session lists while clients write, so that a difference which nobody knows of heals in the end.
const ROUTINE_SLOTS: usize = 64;
const MOVED: &str = "slots are moving: the two go by different configurations";

/// One session, from the root to the last entry.
///
/// [`step`](Self::step) says what follows. Several requests may be under way; the reply to each goes to [`reply`](Self::reply) when it comes, in
/// whatever order. Dropping a session midway is safe.
pub(crate) struct SyncSession {
    peer: ActorId,
    salt: u64,
    scope: Scope,
    /// Whether debts are still to be settled before the session ends.
    settles: bool,
    /// The slots that both hold.
    slots: SlotSet,
    /// By what the two work out which slots both hold.
    common: Common,
    /// What the peer said of itself in that, if its terms were others at first.
    peer_moved_on: Option<bool>,
    /// Up to when the peer was given what this node holds of what others own.
    given: Hlc,
    comparison: Initiator,
    /// Keys that differ and are to be looked at yet.
    found: VecDeque<Position>,
    /// Slots in which too much differs, once they are known.
    listing: Option<Listing>,
    exchange: Exchange,
    /// Whether the peer was told how far all owners have come.
    told: bool,
    /// Whether it told that.
    heard: bool,
    /// Owners that it named and that have ended.
    ended: Vec<ActorId>,
    latest: Latest,
    /// Requests that were not answered yet, by their numbers.
    asked: BTreeMap<u32, Latest>,
    next_number: u32,
}

/// How a session finds the keys that differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// By digests.
    Compare,
    /// By listing all keys. Digests cannot tell a key that the peer has evicted from one that it holds in another version.
    List,
    /// It looks at no keys, or at a few slots from this place among the common ones.
    Routine(Option<usize>),
}

/// A request, of which the latest one says how far the session is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Latest {
    None,
    Root,
    Compare,
    Versions,
    Exchange,
    Done,
}

/// What a session did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Report {
    /// Keys that were found to differ.
    pub(crate) found: u64,
    /// Slots in which so much differed that all their keys were listed.
    pub(crate) listed: u64,
    /// Entries that came and changed something here.
    pub(crate) received: u64,
    /// Entries that were sent.
    pub(crate) sent: u64,
    /// Keys that were left to replication, in either direction: they are too large for a message.
    pub(crate) handed: u64,
    /// Something of this node's was left out: it is young, or the peer refused it.
    pub(crate) left_out: bool,
    /// The peer has seen all that this node held when it began, but for what had been evicted.
    pub(crate) shown: bool,
    /// Requests made.
    pub(crate) round_trips: u64,
}

/// What follows in a session.
pub(crate) enum Step {
    /// There is more to do, once other tasks had their turn.
    Working,
    /// Send this and bring the reply, with the number of the request.
    Send(u32, SyncRequest),
    /// All entries are exchanged: settle debts with the peer, then go on.
    Settle,
    /// Nothing before another reply has come.
    Wait,
    /// The session is over.
    Done(Report),
}

impl SyncSession {
    /// `peer` is the node at the other end and its incarnation. `salt` should differ from session to session, so that fingerprints that collide
    /// once do not do so again. `skip_young` leaves entries that replication is bringing already to it.
    pub(crate) fn new((node, peer): (NodeId, ActorId), salt: u64, skip_young: bool) -> Self {
        Self {
            peer,
            salt,
            scope: Scope::Compare,
            settles: false,
            slots: SlotSet::none(),
            common: Common::default(),
            peer_moved_on: None,
            given: Hlc::ZERO,
            comparison: Initiator::new(Vec::new(), salt),
            found: VecDeque::new(),
            listing: None,
            exchange: Exchange::new((node, peer), skip_young),
            told: false,
            heard: false,
            ended: Vec::new(),
            latest: Latest::None,
            asked: BTreeMap::new(),
            next_number: 0,
        }
    }

    /// The same session in a cluster that evicts.
    pub(crate) fn with_scope(mut self, scope: Scope) -> Self {
        let settles = !matches!(scope, Scope::Routine(_));
        self.exchange.awaits_handed = settles;
        Self { scope, settles, ..self }
    }

    /// The report so far.
    pub(crate) fn report(&self) -> Report {
        self.exchange.report
    }

    /// Does a piece of the work, which takes about a millisecond, and says what follows, or why the session breaks off.
    pub(crate) fn step(&mut self, engine: &EngineState, now: Instant) -> Result<Step, &'static str> {
        // Only while keys are listed and exchanged does anything go on beside a request.
        if self.asked.values().any(|asked| !matches!(asked, Latest::Versions | Latest::Exchange)) {
            return Ok(Step::Wait);
        }
        match self.latest {
            Latest::None => {
                let request = self.root(engine, now);
                return Ok(self.send(Latest::Root, request));
            }
            Latest::Done => return self.end(engine),
            _ => {}
        }
        if self.is_exchange_due() {
            let request = self.exchange.request(engine, self.next_number, now);
            return Ok(self.send(Latest::Exchange, request));
        }
        if !self.found.is_empty() {
            let count = self.found.len().min(WANT_LIMIT);
            self.found.drain(..count).for_each(|at| self.exchange.differs(engine, at));
            return Ok(Step::Working);
        }
        if self.exchange.waiting() < LISTED_AHEAD
            && let Some(request) = self.listing.as_mut().and_then(Listing::request)
        {
            return Ok(self.send(Latest::Versions, request));
        }
        if self.exchange.merge(engine) {
            return Ok(Step::Working);
        }
        if !self.asked.is_empty() {
            return Ok(Step::Wait);
        }
        if self.listing.is_some() {
            return self.finish(engine, now);
        }
        Ok(match self.comparison.step(&engine.store) {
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
                // What was not compared is listed.
                let to_list = match self.scope {
                    Scope::Compare => self.comparison.to_list().to_vec(),
                    Scope::List => self.slots.iter().collect(),
                    Scope::Routine(None) => Vec::new(),
                    Scope::Routine(Some(turn)) => {
                        let first = turn % self.slots.len().div_ceil(ROUTINE_SLOTS).max(1) * ROUTINE_SLOTS;
                        self.slots.iter().skip(first).take(ROUTINE_SLOTS).collect()
                    }
                };
                engine.counters.sync_slots_listed.add(to_list.len() as u64);
                self.exchange.report.listed = to_list.len() as u64;
                self.listing = Some(Listing::new(&to_list));
                Step::Working
            }
        })
    }

    fn is_exchange_due(&self) -> bool {
        // A few keys are not worth a request while more are to come.
        let is_worth_it = self.exchange.waiting() >= WANT_LIMIT
            || self.found.is_empty() && !self.listing.as_ref().is_some_and(Listing::goes_on);
        is_worth_it && self.exchange.may_ask()
    }

    /// The keys that the next step gives. Those that lie on disk have to be brought back first.
    pub(crate) fn about_to_give(&self) -> Vec<Position> {
        if self.is_exchange_due() { self.exchange.to_give() } else { Vec::new() }
    }

    /// Only so many of those are ready.
    pub(crate) fn give_at_most(&mut self, keys: usize) {
        self.exchange.give_limit = keys;
    }

    /// From now on only one exchange is under way at a time.
    pub(crate) fn slow_down(&mut self) {
        self.exchange.slow_down();
    }

    /// Merges some of the entries that came; gives whether there were any.
    pub(crate) fn merge(&mut self, engine: &EngineState) -> bool {
        self.exchange.merge(engine)
    }

    /// Everything was exchanged.
    fn finish(&mut self, engine: &EngineState, now: Instant) -> Result<Step, &'static str> {
        if std::mem::take(&mut self.settles) {
            return Ok(Step::Settle);
        }
        // The peer knows by itself what equal roots mean.
        if self.latest == Latest::Root && self.ended.is_empty() && self.heard == self.told {
            return self.end(engine);
        }
        let request = self.done(engine, now);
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

    /// The first request, and the second one if the peer has other terms.
    fn root(&mut self, engine: &EngineState, now: Instant) -> SyncRequest {
        // Both ends remove what they may before they compare, so that they agree on it.
        engine.collect(now);
        let clock = engine.clock.send_time();
        self.told = self.peer_moved_on.is_some() || engine.tells_owners(now);
        let flushed = engine.store.flushed();
        let told = self.told.then(|| Told { flushed, owners: engine.watermarks.lock().tell(now, clock) });
        self.given = engine.given(clock);
        let held = engine.watermarks.lock().held();
        self.exchange.begin(engine, Side::new(clock, held));
        self.slots = {
            let (cluster, peer) = (engine.cluster.lock(), self.peer.get());
            let common = cluster.common(engine.incarnation, peer);
            let answerer_moved_on = self.peer_moved_on.unwrap_or(common.answerer_moved_on);
            self.common = Common { answerer_moved_on, ..common };
            cluster.slots_in_common(&self.common, engine.incarnation, peer)
        };
        let common = self.common;
        let terms = match told {
            Some(told) => Terms::Told { common, told },
            None => Terms::Digest(digest_of(flushed, &common)),
        };
        self.comparison =
            Initiator::new(self.slots.iter().filter(|_| self.scope == Scope::Compare).collect(), self.salt);
        let compared = match self.comparison.step(&engine.store) {
            reconcile::Step::Ask(compared) => compared.into(),
            // The two have no slot in common, or do not compare.
            _ => Bytes::new(),
        };
        SyncRequest::Root { clock: self.given.min(engine.confirmed_for(self.peer)), terms, compared }
    }

    /// Takes the reply to the request of this number in, or says what is wrong with it.
    pub(crate) fn reply(
        &mut self,
        engine: &EngineState,
        number: u32,
        reply: SyncReply,
        now: Instant,
    ) -> Result<(), &'static str> {
        let asked = self.asked.remove(&number).ok_or(OUT_OF_TURN)?;
        match (asked, reply) {
            (_, SyncReply::Moved) => Err(MOVED),
            (Latest::Root, SyncReply::Terms { clock, flushed, common }) => {
                engine.follow(clock, flushed);
                if common.by != self.common.by || self.peer_moved_on.is_some() {
                    return Err(MOVED);
                }
                self.peer_moved_on = Some(common.answerer_moved_on);
                self.latest = Latest::None;
                Ok(())
            }
            (Latest::Root, SyncReply::Root { clock, given, told, compared }) => {
                engine.follow(clock, told.as_ref().map_or(Stamp::ZERO, |told| told.flushed));
                self.heard = told.is_some();
                let owners = told.map(|told| told.owners).unwrap_or_default();
                if self.heard {
                    self.ended = engine.watermarks.lock().hear(&owners, engine.clock.send_time());
                    engine.collect(now);
                }
                self.exchange.theirs = Side::new(clock, owners.held);
                self.exchange.theirs.until = given.unwrap_or(clock);
                match compared.is_empty() {
                    true => Ok(()),
                    false => self.comparison.answer(&compared).map_err(|_| NONSENSE),
                }
            }
            (Latest::Compare, SyncReply::Compare { compared }) => {
                self.comparison.answer(&compared).map_err(|_| NONSENSE)
            }
            (Latest::Versions, reply) => {
                let listing = self.listing.as_mut().ok_or(OUT_OF_TURN)?;
                listing.reply(engine, reply, &mut self.exchange)
            }
            (Latest::Exchange, reply) => self.exchange.reply(engine, number, reply, now),
            (Latest::Done, SyncReply::Done) => Ok(()),
            _ => Err(OUT_OF_TURN),
        }
    }

    /// The last request: the peer does not know otherwise that it has seen everything.
    fn done(&mut self, engine: &EngineState, now: Instant) -> SyncRequest {
        let mut owners = OwnerTable::default();
        if self.heard {
            if !self.told {
                owners = engine.watermarks.lock().tell(now, engine.clock.send_time());
            }
            // As it was before anything was compared.
            owners.held = std::mem::take(&mut self.exchange.mine.held);
        }
        owners.ended = std::mem::take(&mut self.ended);
        let gone = std::mem::take(&mut self.exchange.gone);
        let until = match self.scope {
            // Its root has proved all that it can.
            Scope::Routine(_) => Hlc::ZERO,
            Scope::Compare | Scope::List => {
                self.exchange.mine.until.min(self.given).min(engine.confirmed_for(self.peer))
            }
        };
        SyncRequest::Done { until, owners, common: self.common, gone }
    }

    /// Takes note of what was seen.
    fn end(&mut self, engine: &EngineState) -> Result<Step, &'static str> {
        let now = engine.cluster.lock().common(engine.incarnation, self.peer.get());
        if (now.by, now.asker_moved_on) != (self.common.by, self.common.asker_moved_on) {
            return Err(MOVED);
        }
        let Exchange { began, mine, theirs, report, .. } = &mut self.exchange;
        let is_routine = matches!(self.scope, Scope::Routine(_));
        let proves = self.common.proves() && !(is_routine && engine.needs_repair(self.peer));
        report.shown = !is_routine && mine.asked >= *began;
        if !is_routine && theirs.asked > Hlc::ZERO {
            engine.filling.lock().note_filled(&self.slots);
        }
        let mut watermarks = engine.watermarks.lock();
        if !is_routine {
            watermarks.asked(self.peer, theirs.asked);
        }
        if proves {
            watermarks.completed(self.peer, theirs.until, &theirs.held);
        }
        Ok(Step::Done(*report))
    }
}
