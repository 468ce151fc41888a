//! Removes the contributions that an epoch has ended, or that a replica knows to be dead.

use super::{Contents, Data};
use crate::counter::Reset;
use crate::{Counter, Dot, Fields, Payload, Stamp};

impl Contents {
    /// Returns whether every put, and every share of a counter, started after `stamp`.
    pub(crate) fn began_after(&self, stamp: Stamp) -> bool {
        match &self.data {
            Data::Counter(counter) => counter.began_after(stamp),
            Data::Values(fields) | Data::Map(fields) => fields.began_after(stamp),
            Data::Set(fields) => fields.began_after(stamp),
            Data::SortedSet(fields) => fields.began_after(stamp),
        }
    }

    /// Returns when the latest share that still counts started, or [`Stamp::ZERO`]. Reads all elements.
    pub(crate) fn counted_since(&self) -> Stamp {
        fn of_counter(counter: &Counter) -> Option<Stamp> {
            counter.shares().map(|(started, _)| started).max()
        }
        fn of_fields<P: Payload>(fields: &Fields<P>) -> Option<Stamp> {
            fields.table_fields().filter_map(|field| of_counter(field.counter()?)).max()
        }
        let started = match &self.data {
            Data::Counter(counter) => of_counter(counter),
            Data::Map(fields) => of_fields(fields),
            Data::SortedSet(fields) => of_fields(fields),
            Data::Set(_) | Data::Values(_) => None,
        };
        started.unwrap_or(Stamp::ZERO)
    }

    /// Returns whether some put was seen by both.
    pub(crate) fn shares_a_dot(&self, other: &Self) -> bool {
        let both = self.data.collection().zip(other.data.collection());
        both.is_some_and(|(ours, theirs)| ours.seen_dots().intersects(theirs.seen_dots()))
    }

    /// Returns a copy with only the contributions that started after `epoch`, and calls `dropped` for each
    /// visible one that it leaves out.
    pub(crate) fn started_after(&self, epoch: Stamp, dropped: &mut dyn FnMut(Dot)) -> Self {
        self.with_data(match &self.data {
            Data::Counter(counter) => Data::Counter(counter.started_after(epoch, dropped)),
            Data::Values(fields) => Data::Values(fields.started_after(epoch, dropped)),
            Data::Set(fields) => Data::Set(fields.started_after(epoch, dropped)),
            Data::SortedSet(fields) => Data::SortedSet(fields.started_after(epoch, dropped)),
            Data::Map(fields) => Data::Map(fields.started_after(epoch, dropped)),
        })
    }

    /// Returns a copy in which the contributions that `held` has not seen are removed if they `is_dead`, or
    /// `None` if there are none. Merging the copy removes them from other replicas too.
    pub(crate) fn without(
        &self,
        held: Option<&Self>,
        reset: Reset,
        is_dead: &dyn Fn(Stamp) -> bool,
    ) -> Option<Self> {
        let data = match (&self.data, held.map(Self::data)) {
            (Data::Counter(ours), Some(Data::Counter(held))) => {
                Data::Counter(ours.without(Some(held), reset, is_dead)?)
            }
            (Data::Counter(ours), _) => Data::Counter(ours.without(None, reset, is_dead)?),
            (Data::Values(ours), Some(Data::Values(held))) => {
                Data::Values(ours.without(Some(held), reset, is_dead)?)
            }
            (Data::Values(ours), _) => Data::Values(ours.without(None, reset, is_dead)?),
            (Data::Set(ours), Some(Data::Set(held))) => {
                Data::Set(ours.without(Some(held), reset, is_dead)?)
            }
            (Data::Set(ours), _) => Data::Set(ours.without(None, reset, is_dead)?),
            (Data::SortedSet(ours), Some(Data::SortedSet(held))) => {
                Data::SortedSet(ours.without(Some(held), reset, is_dead)?)
            }
            (Data::SortedSet(ours), _) => Data::SortedSet(ours.without(None, reset, is_dead)?),
            (Data::Map(ours), Some(Data::Map(held))) => {
                Data::Map(ours.without(Some(held), reset, is_dead)?)
            }
            (Data::Map(ours), _) => Data::Map(ours.without(None, reset, is_dead)?),
        };
        Some(self.with_data(data))
    }

    pub(super) fn with_data(&self, data: Data) -> Self {
        Self { data, ..*self }
    }
}
