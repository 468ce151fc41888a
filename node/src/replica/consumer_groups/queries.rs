//! The lookups and counts that the commands for groups need. A node without the Redis port only copies groups.

use std::collections::BTreeMap;

use rumour_crdt::{ActorId, ElementRange, StreamId};

use super::{Consumer, ConsumerId, Group, Part, Pending, id_in};

impl<'a> Group<'a> {
    pub(crate) fn has_rivals(&self) -> bool {
        self.rivals.is_some()
    }

    pub(crate) fn consumer(&self, id: ConsumerId) -> Option<Consumer<'a>> {
        let stored = self.stream.group_element(&self.names.of_consumer(Part::Consumer, id));
        stored.map(|stored| Consumer::decode(stored.value))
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
        let count = |id: ConsumerId| {
            if self.has_rivals() {
                counts.get(&id).copied().unwrap_or(0)
            } else {
                self.assignments(id, StreamId::MIN).count()
            }
        };
        self.consumers().into_iter().map(|consumer| (consumer, count(consumer.id()))).collect()
    }

    fn assignments(&self, consumer: ConsumerId, from: StreamId) -> ElementRange<'a> {
        let prefix = self.names.of_consumer(Part::Assignment, consumer);
        self.stream.group_elements(&prefix, &self.names.assignment(consumer, from))
    }
}
