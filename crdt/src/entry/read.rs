//! Read accessors for an entry's visible data.

use bytes::Bytes;

use super::{Body, Entry};
use crate::counter::counted;
use crate::{ActorId, Data, Fields, Kind, Score, Stamp, ValueType};

impl Entry {
    /// Returns whether the entry has visible data, ignoring any expiry that has not been applied yet.
    pub fn is_visible(&self) -> bool {
        match &self.body {
            Body::Value(_) => true,
            Body::Tombstone => self.contents.as_ref().is_some_and(|contents| !contents.is_empty()),
            Body::Expired => false,
        }
    }

    /// Returns the incarnations whose writes make up the entry, excluding overwritten writes. May contain
    /// duplicates.
    pub fn writers(&self) -> impl Iterator<Item = ActorId> {
        let contributed = self.contents.iter().flat_map(|contents| contents.tops()).map(|dot| dot.actor);
        [self.stamp.writer(), self.newest().writer()].into_iter().chain(contributed)
    }

    /// Returns the [vector](Self::seen) together with the contributions and the changes of the expiry.
    pub fn vector_clock(&self) -> crdts::VClock<u64> {
        let mut clock = self.seen_with_contents().to_vclock();
        clock.dots.retain(|_, seq| !Stamp::is_derived_seq(*seq));
        clock
    }

    /// Returns the type of the data visible at `now_ms` (Unix milliseconds), or `None` if there is none.
    pub fn kind(&self, now_ms: u64) -> Option<Kind> {
        if self.is_due(now_ms) {
            return None;
        }
        match (&self.body, self.contents.as_deref()) {
            (Body::Value(_), _) => Some(Kind::String),
            (Body::Tombstone, Some(contents)) => (!contents.is_empty_at(now_ms)).then(|| contents.kind()),
            _ => None,
        }
    }

    /// Like [`kind`](Self::kind), but tells the types apart that share [`Kind::Values`].
    pub fn value_type(&self, now_ms: u64) -> Option<ValueType> {
        match self.kind(now_ms)? {
            Kind::Values => self.values().map(ValueType::of),
            kind => Some(kind.into()),
        }
    }

    /// Returns whether the contents are those of a list or a stream, even if they have expired.
    #[inline]
    pub fn is_list_or_stream(&self) -> bool {
        self.values()
            .is_some_and(|fields| matches!(ValueType::of(fields), ValueType::List | ValueType::Stream))
    }

    /// Returns the value at `now_ms` (Unix milliseconds), with a counter formatted as decimal text. Returns
    /// `None` if there is no value or the key has another type.
    pub fn live_value(&self, now_ms: u64) -> Option<Bytes> {
        if self.is_due(now_ms) { None } else { self.text() }
    }

    /// Returns the value of a counter that consists only of integer increments, ignoring its expiry. Saves
    /// formatting and parsing the [text](Self::live_value).
    pub fn counted_integer(&self) -> Option<i64> {
        match (&self.body, self.contents.as_deref()?.data()) {
            (Body::Tombstone, Data::Counter(counter)) => counter.active_total()?.to_i64(),
            _ => None,
        }
    }

    /// Returns the members if the entry holds a set.
    pub fn members(&self) -> Option<&Fields<()>> {
        match self.contents.as_deref()?.data() {
            Data::Set(fields) => Some(fields),
            _ => None,
        }
    }

    /// Returns the members if the entry holds a sorted set.
    pub fn sorted(&self) -> Option<&Fields<Score>> {
        match self.contents.as_deref()?.data() {
            Data::SortedSet(fields) => Some(fields),
            _ => None,
        }
    }

    /// Returns the fields if the entry holds a map.
    pub fn map(&self) -> Option<&Fields<Bytes>> {
        match self.contents.as_deref()?.data() {
            Data::Map(fields) => Some(fields),
            _ => None,
        }
    }

    /// Returns the elements if the entry has [`Kind::Values`]. The values of a multi-value register are all
    /// stored under the empty name.
    pub fn values(&self) -> Option<&Fields<Bytes>> {
        match self.contents.as_deref()?.data() {
            Data::Values(fields) => Some(fields),
            _ => None,
        }
    }

    pub(super) fn text(&self) -> Option<Bytes> {
        let counter = self.contents.as_ref().and_then(|contents| match contents.data() {
            Data::Counter(counter) if counter.is_active() => Some(counter.total()),
            _ => None,
        });
        match (&self.body, counter) {
            (Body::Value(_), None) => self.written_value(),
            (Body::Value(_), Some(sum)) => Some(counted(&self.written_value()?, sum)),
            (Body::Tombstone, Some(sum)) => Some(counted(b"0", sum)),
            _ => None,
        }
    }
}
