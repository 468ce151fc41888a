//! Entries that go both ways in a session, as the side that began it sees it, and what each end has seen by that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::reconcile::Position;
use rumour_crdt::{ActorId, Entry, Hlc, Stamp};
use rumour_transport::NodeId;
use tokio::time::Instant;

use super::repeats::Repeats;
use super::side::Side;
use super::{Collected, OUT_OF_TURN, Report, SETTLED_AFTER, STALE, Taken, WANT_LIMIT, collect, merge};
use crate::engine::EngineState;
use crate::message::{GoneItem, SyncReply, SyncRequest};
use crate::store::{Sender, VersionItem};

/// Requests whose entries are not all merged yet, at most: while one is answered, what the one before brought is taken in. Only one where replies
/// take longer than [`QUICK`]: two would share the link, and each may be too old when it comes.
const UNDER_WAY_LIMIT: usize = 2;
const QUICK: Duration = Duration::from_secs(1);
/// Entries merged in one go, so that no task is held up for long: some half a millisecond.
const MERGED_LIMIT: usize = 512;

/// What is to be exchanged, and what came of it so far.
pub(super) struct Exchange {
    peer: NodeId,
    /// Its incarnation.
    actor: ActorId,
    skip_young: bool,
    /// This node's clock when the session began.
    pub(super) began: Hlc,
    want: VecDeque<Position>,
    give: VecDeque<Position>,
    /// How many of those may go with the next request.
    pub(super) give_limit: usize,
    /// Requests that were not answered yet, by their numbers.
    asked: BTreeMap<u32, Asked>,
    /// Requests that may be under way: one, until a reply has shown that more are no harm.
    limit: usize,
    /// Whether a second one was too much.
    is_slow: bool,
    arrived: VecDeque<Arrived>,
    /// Whether the peer is not given the keys that it lacks and has confirmed.
    peer_may_lack: bool,
    /// Whether the session ends only after replication has delivered what was left to it.
    pub(super) awaits_handed: bool,
    repeats: Repeats,
    /// Of theirs, what must go with the next request.
    pub(super) gone: Vec<GoneItem>,
    pub(super) mine: Side,
    pub(super) theirs: Side,
    pub(super) report: Report,
}

/// What went with a request.
struct Asked {
    at: Instant,
    want: Vec<Position>,
    given: BTreeSet<Position>,
}

/// Entries of a reply that are to be merged yet.
struct Arrived {
    entries: std::vec::IntoIter<(Bytes, Entry)>,
    sender: Sender,
}

impl Exchange {
    /// `skip_young` leaves entries that replication is bringing already to it.
    pub(super) fn new((peer, actor): (NodeId, ActorId), skip_young: bool) -> Self {
        Self {
            peer,
            actor,
            skip_young,
            began: Hlc::ZERO,
            want: VecDeque::new(),
            give: VecDeque::new(),
            give_limit: WANT_LIMIT,
            asked: BTreeMap::new(),
            limit: 1,
            is_slow: false,
            arrived: VecDeque::new(),
            peer_may_lack: false,
            awaits_handed: false,
            repeats: Repeats::default(),
            gone: Vec::new(),
            mine: Side::default(),
            theirs: Side::default(),
            report: Report::default(),
        }
    }

    /// The session begins: `mine` is this end of it, of which nothing is left out yet.
    pub(super) fn begin(&mut self, engine: &EngineState, mine: Side) {
        self.peer_may_lack = engine.store.has_evicted_keys()
            && engine.store.peers().confirmations.capacity(self.actor).may_lack;
        self.began = mine.until;
        self.mine = mine;
    }

    /// Something differs there. Whether either end holds anything is not known.
    pub(super) fn differs(&mut self, engine: &EngineState, at: Position) {
        if !self.give(engine, at) {
            self.want(at);
        }
    }

    /// Whether the peer may go on lacking a key that this node holds, because it has evicted the key itself.
    pub(super) fn may_lack(&self, engine: &EngineState, at: Position) -> bool {
        self.peer_may_lack && engine.store.is_confirmed_for(self.actor, at)
    }

    /// The peer has something there that this node may lack.
    pub(super) fn want(&mut self, at: Position) {
        self.want.push_back(at);
    }

    /// The peer may lack what is there, and this node what the peer has. Gives whether this node holds anything.
    pub(super) fn give(&mut self, engine: &EngineState, at: Position) -> bool {
        let newest = engine.store.newest_at(at);
        let settled_before_ms = engine.clock.now_ms().saturating_sub(SETTLED_AFTER.as_millis() as u64);
        match lowest_if_young(&newest, settled_before_ms).filter(|_| self.skip_young) {
            Some(stamp) => {
                self.mine.leave_out(stamp);
                self.report.left_out = true;
                self.want(at);
            }
            None if newest.is_empty() && engine.store.on_disk_at(at, engine.clock.due_ms()).is_none() => {
                return false;
            }
            None => self.give.push_back(at),
        }
        true
    }

    /// How many keys wait to be exchanged.
    pub(super) fn waiting(&self) -> usize {
        self.want.len().max(self.give.len())
    }

    /// Whether there is anything to exchange, and the latest requests have been taken in.
    pub(super) fn may_ask(&self) -> bool {
        self.waiting() > 0 && self.asked.len() + self.arrived.len() < self.limit
    }

    /// What the next request would give.
    pub(super) fn to_give(&self) -> Vec<Position> {
        self.give.iter().take(WANT_LIMIT).copied().collect()
    }

    /// The next request.
    pub(super) fn request(&mut self, engine: &EngineState, number: u32, now: Instant) -> SyncRequest {
        let count = self.give.len().min(self.give_limit);
        let give = &self.give.make_contiguous()[..count];
        let clock = engine.clock.send_time();
        let Collected { entries, answered, handed } = collect(engine, &self.peer, give, |_| false);
        let given = self.give.drain(..answered).collect();
        let again = self.repeats.giving(&given);
        self.report.sent += entries.len() as u64;
        self.report.handed += handed.len() as u64;
        if !handed.is_empty() && !self.awaits_handed {
            self.mine.hand_over(Hlc::ZERO);
        }
        self.want.extend(handed);
        let want: Vec<_> = self.want.drain(..self.want.len().min(WANT_LIMIT)).collect();
        self.asked.insert(number, Asked { at: now, want: want.clone(), given });
        let gone = std::mem::take(&mut self.gone);
        SyncRequest::Exchange { clock, entries, again, want, gone }
    }

    /// Takes the reply to a request in, or says what is wrong with it. What it brings is to be [merged](Self::merge).
    pub(super) fn reply(
        &mut self,
        engine: &EngineState,
        number: u32,
        reply: SyncReply,
        now: Instant,
    ) -> Result<(), &'static str> {
        let SyncReply::Exchange { clock, entries, answered, merged, refused, gone, handed, evicted, again } =
            reply
        else {
            return Err(OUT_OF_TURN);
        };
        let Asked { at, mut want, given } = self.asked.remove(&number).ok_or(OUT_OF_TURN)?;
        match now.saturating_duration_since(at) <= QUICK && !self.is_slow {
            true => self.limit = UNDER_WAY_LIMIT,
            false => self.slow_down(),
        }
        let answered = answered as usize;
        // A reply that answers nothing of what was asked would keep the session going for ever.
        if answered > want.len() || (answered == 0 && !want.is_empty()) {
            return Err("answers something else than what was asked");
        }
        if engine.is_stale(clock) {
            return Err(STALE);
        }
        want.drain(answered..).rev().for_each(|at| self.want.push_front(at));
        if !again.iter().map(|item| &item.at).chain(&merged).all(|at| given.contains(at)) {
            return Err("asks again for what it was not given");
        }
        engine.follow(clock, Stamp::ZERO);
        if !evicted.is_empty() {
            engine.store.assume_horizons(engine.clock.send_time());
        }
        engine.remove_gone(&gone);
        if let Some(refused) = refused {
            self.mine.leave_out(refused);
            self.report.left_out = true;
        }
        self.give_again(&again);
        self.want.extend(merged);
        self.report.handed += handed.len() as u64;
        if !handed.is_empty() && !self.awaits_handed {
            // Once this node holds all that it should it does not matter.
            let catches_up = !engine.cluster.lock().has_caught_up();
            let brought = handed.iter().filter(|_| catches_up);
            let brought = brought.map(|at| engine.handed.handed(self.actor, *at, clock)).min();
            self.theirs.hand_over(brought.unwrap_or_default());
            engine.await_arrival(handed);
        }
        self.arrived.push_back(Arrived {
            entries: entries.into_iter(),
            sender: Sender { actor: self.actor, read: clock },
        });
        Ok(())
    }

    /// From now on only one request is under way at a time.
    pub(super) fn slow_down(&mut self) {
        (self.is_slow, self.limit) = (true, 1);
    }

    /// Merges some of the entries that came; gives whether there were any.
    pub(super) fn merge(&mut self, engine: &EngineState) -> bool {
        let Some(Arrived { entries, sender }) = self.arrived.front_mut() else { return false };
        let Taken { changed, refused, gone } = merge(engine, *sender, entries.take(MERGED_LIMIT));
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

    /// The peer has evicted these, and what it was given may be older than what went: collected from now on it is not.
    fn give_again(&mut self, again: &[VersionItem]) {
        // Before all others: what the peer has left changes with whatever comes to it meanwhile.
        for item in again.iter().rev() {
            if self.repeats.give_again(*item) {
                self.give.push_front(item.at);
            } else {
                // Its oldest part may be of any time.
                self.mine.leave_out(Hlc::ZERO);
                self.report.left_out = true;
            }
        }
    }
}

/// The lowest of the newest stamps of some entries if all of them were written after `settled_before_ms`.
fn lowest_if_young(newest: &[Stamp], settled_before_ms: u64) -> Option<Hlc> {
    let lowest = newest.iter().map(|stamp| stamp.time).min()?;
    (lowest.millis() > settled_before_ms).then_some(lowest)
}
