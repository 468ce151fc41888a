//! Decides which waiters have a turn, and which commands must wait for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::holds::{Hold, Holds};
use super::{AwaitedKeyState, Interest, QueuedKeyFilter, TURNS_LIMIT, Ticket, Visitor, Wait};

/// The position of a waiter in the order of arrival. One order for all keys keeps turns from waiting in a circle.
type Place = u64;

#[derive(Debug, Default)]
pub(crate) struct Queues {
    pub(super) filter: Arc<QueuedKeyFilter>,
    keys: BTreeMap<Bytes, Queue>,
    waiters: BTreeMap<Place, Queued>,
    places: BTreeMap<Ticket, Place>,
    /// The open turns by their numbers.
    turns: BTreeMap<u64, WaiterTurn>,
    /// The latest number of a place or a turn.
    latest: u64,
    calls: Vec<Ticket>,
    is_paused: bool,
    pub(super) holds: Holds,
    /// The held commands that must be woken.
    released: Vec<Arc<Notify>>,
}

#[derive(Debug)]
struct Queued {
    ticket: Ticket,
    interest: Interest,
    is_remote: bool,
    /// All keys of its request, which its turn reserves.
    keys: Vec<Bytes>,
    turn: Option<u64>,
    renewed: Instant,
}

#[derive(Debug)]
struct WaiterTurn {
    place: Place,
    /// Since when the waiter has not been heard of, as far as [`Queues::expire_turns`] has observed.
    since: Option<Instant>,
}

#[derive(Debug, Default)]
struct Queue {
    /// The number of waiters that name the key, also as a destination.
    users: usize,
    /// The takers of each consumer group, and those without one. No line is empty.
    lines: BTreeMap<Option<Bytes>, Line>,
    readers: BTreeSet<Place>,
    /// The waiters that have found nothing since the key's latest change.
    unsuccessful: BTreeSet<Place>,
    /// The waiters whose turns reserve the key.
    reserving: BTreeSet<Place>,
    has_elements: bool,
    /// Whether a command is using the key. Its changes are judged when it ends, as a transaction requires.
    is_entered: bool,
    has_changed: bool,
    /// Whether pushes wait for another command. They would otherwise open new turns before the old ones have ended.
    defers_pushes: bool,
}

/// Takers that compete for the same elements.
#[derive(Debug, Default)]
struct Line {
    takers: BTreeSet<Place>,
    elements: usize,
}

impl Queues {
    /// Adds a waiter. One that is queued already keeps its place.
    pub(crate) fn join(
        &mut self,
        ticket: Ticket,
        is_remote: bool,
        Wait { interest, sources, destination, group }: &Wait,
        now: Instant,
        state_of: impl Fn(&[u8], Option<&[u8]>) -> AwaitedKeyState,
    ) {
        self.latest += 1;
        let place = self.places.get(&ticket).copied().unwrap_or(self.latest);
        self.leave(ticket);
        let keys = BTreeSet::from_iter(sources.iter().map(|(key, _)| key).chain(destination));
        let keys = Vec::from_iter(keys.into_iter().cloned());
        for key in &keys {
            if !self.keys.contains_key(key) {
                self.filter.counts(key).iter().for_each(|count| _ = count.fetch_add(1, SeqCst));
            }
            self.keys.entry(key.clone()).or_default().users += 1;
        }
        self.places.insert(ticket, place);
        self.waiters
            .insert(place, Queued { ticket, interest: *interest, is_remote, keys, turn: None, renewed: now });
        for (key, seen) in sources {
            let Some(queue) = self.keys.get_mut(key) else { continue };
            // The key is listed by now, so a later change is reported.
            let AwaitedKeyState { version, elements } = state_of(key, group.as_deref());
            if *interest != Interest::Read {
                let line = queue.lines.entry(group.clone()).or_default();
                line.takers.insert(place);
                line.elements = elements;
                self.review(key);
            } else if queue.readers.insert(place) && elements > 0 && version != *seen {
                self.call(place);
            }
        }
    }

    pub(crate) fn leave(&mut self, ticket: Ticket) {
        let Some(place) = self.places.remove(&ticket) else { return };
        let keys = self.end_turn(place);
        self.waiters.remove(&place);
        for key in &keys {
            let Some(queue) = self.keys.get_mut(key) else { continue };
            queue.users -= 1;
            queue.readers.remove(&place);
            queue.unsuccessful.remove(&place);
            queue.lines.retain(|_, line| !line.takers.remove(&place) || !line.takers.is_empty());
        }
        self.settle(keys.iter());
    }

    /// Ends the turn of a waiter that stays queued.
    pub(crate) fn pass_turn(&mut self, ticket: Ticket) {
        self.exit(&[], Some((ticket, false)));
    }

    /// Removes the waiters of a node that cannot be reached.
    pub(crate) fn forget_node(&mut self, node: u64) {
        let range = Ticket { node, number: 0 }..=Ticket { node, number: u64::MAX };
        let tickets = Vec::from_iter(self.places.range(range).map(|(ticket, _)| *ticket));
        tickets.into_iter().for_each(|ticket| self.leave(ticket));
    }

    /// Records that a waiter still exists. Returns whether it is queued.
    pub(crate) fn renew(&mut self, ticket: Ticket, now: Instant) -> bool {
        let waiter = self.places.get(&ticket).and_then(|place| self.waiters.get_mut(place));
        waiter.map(|waiter| waiter.renewed = now).is_some()
    }

    /// Removes the waiters that were not renewed for `lifetime`.
    pub(crate) fn expire_waiters(&mut self, now: Instant, lifetime: Duration) {
        let stale = self.waiters.values().filter(|waiter| waiter.renewed + lifetime <= now);
        Vec::from_iter(stale.map(|waiter| waiter.ticket)).into_iter().for_each(|ticket| self.leave(ticket));
    }

    /// Removes the waiters that have not used their turns within `limit`.
    pub(crate) fn expire_turns(&mut self, now: Instant, limit: Duration) {
        // A command that is still held sets this again.
        let mut deferring = Vec::new();
        for (key, queue) in &mut self.keys {
            if std::mem::take(&mut queue.defers_pushes) {
                deferring.push(key.clone());
            }
        }
        deferring.iter().for_each(|key| self.release(Some(key)));

        let mut late = Vec::new();
        for turn in self.turns.values_mut() {
            if *turn.since.get_or_insert(now) + limit <= now {
                late.extend(self.waiters.get(&turn.place).map(|waiter| waiter.ticket));
            }
        }
        late.into_iter().for_each(|ticket| self.leave(ticket));
    }

    /// Stops or resumes giving turns to takers.
    pub(crate) fn set_paused(&mut self, is_paused: bool) {
        if std::mem::replace(&mut self.is_paused, is_paused) && !is_paused {
            Vec::from_iter(self.keys.keys().cloned()).iter().for_each(|key| self.review(key));
        }
    }

    pub(crate) fn handle_change(&mut self, key: &[u8], state_for: impl Fn(Option<&[u8]>) -> AwaitedKeyState) {
        if let Some(queue) = self.keys.get_mut(key) {
            queue.has_changed = true;
            queue.has_elements = !queue.readers.is_empty() && state_for(None).elements > 0;
            queue
                .lines
                .iter_mut()
                .for_each(|(group, line)| line.elements = state_for(group.as_deref()).elements);
            self.review(key);
        }
    }

    /// Returns the waiters that must learn of their turns.
    pub(crate) fn poll_calls(&mut self) -> Vec<Ticket> {
        std::mem::take(&mut self.calls)
    }

    pub(super) fn has_calls(&self) -> bool {
        !self.calls.is_empty()
    }

    /// Returns the held commands that should try again.
    pub(super) fn poll_released(&mut self) -> Vec<Arc<Notify>> {
        std::mem::take(&mut self.released)
    }

    /// Lets a command use its keys until [`exit`](Self::exit), and returns those that have a queue.
    pub(super) fn enter(&mut self, keys: &[&[u8]], visitor: Visitor) -> Result<Vec<Bytes>, Hold> {
        let Visitor { ticket, spares } = visitor;
        let own = ticket.and_then(|ticket| self.places.get(&ticket).copied());
        let before = own.unwrap_or(Place::MAX);
        let listed = keys.iter().filter_map(|key| self.keys.get_key_value(*key));
        let listed = Vec::from_iter(listed.map(|(key, _)| key.clone()));
        let closed = listed.iter().find(|key| !self.admits(key, spares, before)).cloned();
        if !is_push(spares) && ticket.is_none() {
            for key in &listed {
                self.keys.get_mut(key).into_iter().for_each(|queue| queue.defers_pushes = closed.is_some());
            }
        }
        if closed.is_some() {
            let turn = own.and_then(|place| self.waiters.get(&place)?.turn);
            if let Some(turn) = turn.and_then(|turn| self.turns.get_mut(&turn)) {
                turn.since = None;
            }
            return Err(Hold { key: closed, spares, before });
        }
        for key in &listed {
            self.keys.get_mut(key).into_iter().for_each(|queue| queue.is_entered = true);
        }
        Ok(listed)
    }

    /// Returns whether a key is free for a command that follows the waiters `before` a place.
    fn admits(&self, key: &[u8], spares: Option<Interest>, before: Place) -> bool {
        let Some(queue) = self.keys.get(key) else { return true };
        if queue.is_entered || queue.defers_pushes && is_push(spares) {
            return false;
        }
        // A local taker needs no round trip, so waiting for it is cheap and makes the reply exact.
        let is_spared = |place: &Place| {
            self.waiters.get(place).is_none_or(|waiter| {
                spares == Some(waiter.interest) && (waiter.is_remote || waiter.interest == Interest::Read)
            })
        };
        queue.reserving.range(..before).take(TURNS_LIMIT).all(is_spared)
    }

    pub(super) fn is_lifted(&self, hold: &Hold) -> bool {
        match &hold.key {
            Some(key) => self.admits(key, hold.spares, hold.before),
            None => self.turns.range(..hold.before).next().is_none(),
        }
    }

    /// Removes a held command, and wakes the next one, because this one may never use the key.
    pub(super) fn end_hold(&mut self, hold: &Hold, number: u64) {
        self.holds.remove(hold, number);
        self.release(hold.key.as_ref());
    }

    /// Ends a command's use of `keys`. If it was an `attempt`, that has the waiter and whether it was served.
    pub(super) fn exit(&mut self, keys: &[Bytes], attempt: Option<(Ticket, bool)>) {
        let unserved = match attempt {
            Some((ticket, false)) => self.places.get(&ticket).copied(),
            Some((ticket, true)) => {
                self.leave(ticket);
                None
            }
            None => None,
        };
        for key in keys {
            let Some(queue) = self.keys.get_mut(key) else { continue };
            queue.is_entered = false;
            let is_taker = |place: &Place| queue.lines.values().any(|line| line.takers.contains(place));
            queue.unsuccessful.extend(unserved.filter(is_taker));
        }
        let reserved = unserved.map_or_default(|place| self.end_turn(place));
        self.settle(keys.iter().chain(&reserved));
    }

    /// See [`Waiters::follow_turns`](super::Waiters::follow_turns).
    pub(super) fn follow_turns(&self, horizon: &mut Option<u64>) -> Result<(), Hold> {
        let hold = Hold { key: None, spares: None, before: *horizon.get_or_insert(self.latest) + 1 };
        if self.is_lifted(&hold) { Ok(()) } else { Err(hold) }
    }

    /// Passes keys that were used or reserved to the next waiters, or else to held commands.
    fn settle<'a>(&mut self, keys: impl Iterator<Item = &'a Bytes>) {
        for key in keys {
            self.review(key);
            self.release(Some(key));
        }
    }

    /// Gives turns to the waiters for which a key may have an element, and drops a queue that is no longer needed.
    fn review(&mut self, key: &[u8]) {
        let Some(queue) = self.keys.get_mut(key).filter(|queue| !queue.is_entered) else { return };
        if queue.users == 0 {
            self.keys.remove(key);
            return self.filter.counts(key).iter().for_each(|count| _ = count.fetch_sub(1, SeqCst));
        }
        let mut due = Vec::<Place>::new();
        if std::mem::take(&mut queue.has_changed) {
            queue.unsuccessful.clear();
            if queue.has_elements {
                due.extend(&queue.readers);
            }
        }
        for line in queue.lines.values().filter(|_| !self.is_paused) {
            due.extend(line.takers.difference(&queue.unsuccessful).take(line.elements.min(TURNS_LIMIT)));
        }
        due.into_iter().for_each(|place| self.call(place));
    }

    fn call(&mut self, place: Place) {
        let Some(waiter) = self.waiters.get_mut(&place).filter(|waiter| waiter.turn.is_none()) else {
            return;
        };
        self.latest += 1;
        waiter.turn = Some(self.latest);
        self.turns.insert(self.latest, WaiterTurn { place, since: None });
        self.calls.push(waiter.ticket);
        for key in &waiter.keys {
            self.keys.get_mut(key).into_iter().for_each(|queue| _ = queue.reserving.insert(place));
        }
    }

    /// Ends a waiter's turn, if it has one. Returns its keys, which need a review.
    fn end_turn(&mut self, place: Place) -> Vec<Bytes> {
        let Some(waiter) = self.waiters.get_mut(&place) else { return Vec::new() };
        let keys = waiter.keys.clone();
        if let Some(turn) = waiter.turn.take() {
            self.turns.remove(&turn);
            for key in &keys {
                self.keys.get_mut(key).into_iter().for_each(|queue| _ = queue.reserving.remove(&place));
            }
            self.release(None);
        }
        keys
    }

    fn release(&mut self, key: Option<&Bytes>) {
        let due = self.holds.due(key, |hold| self.is_lifted(hold));
        self.released.extend(due);
    }
}

fn is_push(spares: Option<Interest>) -> bool {
    spares.is_some_and(|spared| spared != Interest::Read)
}
