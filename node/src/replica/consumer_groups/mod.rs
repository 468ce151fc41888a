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
mod queries;
mod records;
#[cfg(all(test, feature = "redis"))]
mod tests;

use std::iter::once;

use rumour_crdt::{Element, ElementRange, Stream, StreamId, varint};

pub(crate) use self::cursor::{Cursor, WriterPosition};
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

    pub(crate) fn elements(&self, part: Part) -> ElementRange<'a> {
        let prefix = self.names.prefix(part);
        self.stream.group_elements(&prefix, &prefix)
    }

    /// Returns the consumers in the order of their names.
    pub(crate) fn consumers(&self) -> Vec<Consumer<'a>> {
        let mut consumers =
            Vec::from_iter(self.elements(Part::Consumer).map(|it| Consumer::decode(it.value)));
        consumers.sort_unstable_by_key(|consumer| consumer.name);
        consumers
    }

    /// Iterates over the pending entries from an ID on.
    pub(crate) fn pending(&self, from: StreamId) -> impl DoubleEndedIterator<Item = Pending> {
        let prefix = self.names.prefix(Part::Delivery);
        let from = self.names.of_entry(Part::Delivery, from);
        self.stream.group_elements(&prefix, &from).filter_map(|delivery| self.resolve(delivery))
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
