//! The consumer groups of a stream, as they are read. `engine/group_writer/` changes them.
//!
//! A group consists of [elements](Part) of its stream, so it is merged, replicated and saved with the entries. A put
//! wins over a concurrent removal there, yet an acknowledgement must win over a concurrent delivery:
//!
//! - An entry is pending while its *delivery* exists. A later *claim* is an element of its own, so it cannot keep an
//!   acknowledged entry pending.
//! - Every change also puts the group's [`Cursor`], so concurrent changes leave *rival* cursors. A rival that has
//!   passed an entry, and knows none of its remaining deliveries, has seen it acknowledged.
//! - A cursor counts only where the deliveries that it [relies on](basis) have arrived.
//!
//! Readers apply these rules. The next writer stores the result, and leaves one cursor.

mod basis;
mod cursor;
mod deferred;
mod names;
mod records;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::iter::once;

use rumour_crdt::{ActorId, Element, ElementRange, Stream, StreamId, varint};

pub(crate) use self::cursor::Cursor;
#[cfg(any(test, feature = "redis"))]
pub(crate) use self::cursor::Position;
pub(crate) use self::names::{ConsumerId, Name, Names, Part, id_in};
pub(crate) use self::records::{Consumer, Pending};

/// The consumers and the pending entries of one group.
#[derive(Debug)]
pub(crate) struct Group<'a> {
    pub(crate) stream: Stream<'a>,
    names: Names,
    /// The cursors that count, or `None` if the stored elements are exact as they are.
    rivals: Option<Vec<Cursor>>,
}

impl<'a> Group<'a> {
    /// Returns the names of a stream's groups, in order.
    pub(crate) fn names_in(stream: Stream<'a>) -> impl Iterator<Item = &'a [u8]> + Clone {
        let prefix = Names::cursor(b"");
        let prefix_bytes = prefix.len();
        stream.group_elements(&prefix, &prefix).map(move |cursor| &cursor.name[prefix_bytes..])
    }

    pub(crate) fn open(stream: Stream<'a>, name: &[u8]) -> Option<(Self, Cursor)> {
        let stored = stream.group_element(&Names::cursor(name))?;
        let mut group = Self::settled(stream, Names::of(name));
        let seen = stream.seen();
        let mut rivals = match stream.concurrent_puts(stored) {
            Some(puts) => {
                Vec::from_iter(puts.iter().map(|put| Cursor::decode(&put.value, put.stamp, stream)))
            }
            None => {
                let only = Cursor::decode(stored.value, stored.stamp, stream);
                if only.basis.is_present(seen, once(&only.basis)) && !only.basis.has_missed_writes(seen) {
                    return Some((group, only));
                }
                vec![only]
            }
        };
        rivals.extend(group.resumed_cursors());
        let cursor = Cursor::merge(group.rivals.insert(rivals), seen);
        Some((group, cursor))
    }

    /// Returns a group that is known to have no rivals.
    pub(crate) fn settled(stream: Stream<'a>, names: Names) -> Self {
        Self { stream, names, rivals: None }
    }

    /// Returns the generation of a new cursor. It wins over the cursors of destroyed groups with this name.
    pub(crate) fn first_generation(&self) -> u64 {
        let Some(stored) = self.stream.group_element(&self.names.generation()) else { return 0 };
        let puts = self.stream.concurrent_puts(stored).unwrap_or_default();
        let values = puts.iter().map(|put| &put.value[..]).chain([stored.value]);
        values.map(|mut value| varint::take(&mut value)).max().unwrap_or(0)
    }

    pub(crate) fn has_rivals(&self) -> bool {
        self.rivals.is_some()
    }

    pub(crate) fn elements(&self, part: Part) -> ElementRange<'a> {
        let prefix = self.names.prefix(part);
        self.stream.group_elements(&prefix, &prefix)
    }

    pub(crate) fn consumer(&self, id: ConsumerId) -> Option<Consumer<'a>> {
        let stored = self.stream.group_element(&self.names.of_consumer(Part::Consumer, id));
        stored.map(|stored| Consumer::decode(stored.value))
    }

    /// Returns the consumers in the order of their names.
    pub(crate) fn consumers(&self) -> Vec<Consumer<'a>> {
        let mut consumers =
            Vec::from_iter(self.elements(Part::Consumer).map(|it| Consumer::decode(it.value)));
        consumers.sort_unstable_by_key(|consumer| consumer.name);
        consumers
    }

    pub(crate) fn pending_entry(&self, id: StreamId) -> Option<Pending> {
        self.resolve(self.stream.group_element(&self.names.of_entry(Part::Delivery, id))?)
    }

    /// Returns whether an entry with this ID or a higher one has a delivery.
    pub(crate) fn has_delivery_from(&self, id: StreamId) -> bool {
        let next = self.stream.group_element_from(&self.names.of_entry(Part::Delivery, id));
        next.is_some_and(|next| next.name.starts_with(&self.names.prefix(Part::Delivery)))
    }

    /// Returns whether a pending entry is absent, and may be among the writes that the node `me` has missed.
    pub(crate) fn may_lack_entry(&self, id: StreamId, me: ActorId) -> bool {
        let is_absent = self.stream.range(id..=id).next().is_none();
        let delivery = is_absent.then(|| self.stream.group_element(&self.names.of_entry(Part::Delivery, id)));
        delivery.flatten().map(|it| it.stamp).filter(|stamp| stamp.actor != me).is_some_and(|stamp| {
            let follows_gap =
                self.stream.seen().runs_of(stamp.actor).next().is_some_and(|(_, last)| last < stamp.seq);
            follows_gap || self.stream.group_element(&self.names.deferred(stamp.actor)).is_some()
        })
    }

    /// Iterates over the pending entries from an ID on.
    pub(crate) fn pending(&self, from: StreamId) -> impl DoubleEndedIterator<Item = Pending> {
        let (prefix, from) = (self.names.prefix(Part::Delivery), self.names.of_entry(Part::Delivery, from));
        self.stream.group_elements(&prefix, &from).filter_map(|delivery| self.resolve(delivery))
    }

    /// Like [`pending`](Self::pending), for one consumer.
    pub(crate) fn pending_of(&self, consumer: ConsumerId, from: StreamId) -> impl Iterator<Item = Pending> {
        // The index is exact only after a writer has settled the group.
        let scanned = self.has_rivals().then(|| self.pending(from));
        let assigned = (!self.has_rivals()).then(|| self.assignments(consumer, from));
        let indexed = assigned.into_iter().flatten().filter_map(|it| self.pending_entry(id_in(it.name)));
        let candidates = scanned.into_iter().flatten().chain(indexed);
        candidates.filter(move |pending| pending.consumer == consumer)
    }

    pub(crate) fn count_pending(&self) -> usize {
        if self.has_rivals() {
            self.pending(StreamId::MIN).count()
        } else {
            self.elements(Part::Delivery).count()
        }
    }

    /// Returns the consumers in the order of their names, each with its number of pending entries.
    pub(crate) fn loads(&self) -> Vec<(Consumer<'a>, usize)> {
        let mut counts = BTreeMap::<ConsumerId, usize>::new();
        if self.has_rivals() {
            self.pending(StreamId::MIN).for_each(|pending| *counts.entry(pending.consumer).or_default() += 1);
        }
        let count = |id: ConsumerId| match self.has_rivals() {
            true => counts.get(&id).copied().unwrap_or(0),
            false => self.assignments(id, StreamId::MIN).count(),
        };
        self.consumers().into_iter().map(|consumer| (consumer, count(consumer.id()))).collect()
    }

    fn assignments(&self, consumer: ConsumerId, from: StreamId) -> ElementRange<'a> {
        let prefix = self.names.of_consumer(Part::Assignment, consumer);
        self.stream.group_elements(&prefix, &self.names.assignment(consumer, from))
    }

    /// Returns the present state of a delivery, unless a rival has seen its entry acknowledged.
    fn resolve(&self, delivery: Element<'a>) -> Option<Pending> {
        let id = id_in(delivery.name);
        let is_known_to = |rival: &Cursor| match self.stream.concurrent_puts(delivery) {
            Some(puts) => puts.iter().any(|put| rival.basis.knows(put.stamp)),
            None => rival.basis.knows(delivery.stamp),
        };
        let rivals = || self.rivals.iter().flatten();
        // An absent entry counts as passed, which is right only if it was deleted.
        let may_arrive_later = || {
            let is_complete = |rival: &Cursor| rival.basis.is_complete(self.stream.seen());
            self.stream.range(id..=id).next().is_none()
                && !rivals().any(|it| is_known_to(it) && is_complete(it))
        };
        if rivals().any(|rival| !is_known_to(rival) && rival.has_passed(self.stream, id))
            && !may_arrive_later()
        {
            return None;
        }
        let latest = self.stream.group_element(&self.names.of_entry(Part::Claim, id)).unwrap_or(delivery);
        Some(Pending::decode(id, latest.value))
    }
}
