//! The contributions (counter and collection updates) made to a key since it was last overwritten.

mod data;
mod packed;
mod ranges;
mod removal;
mod spent;

use bytes::Bytes;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub use self::data::{Data, Kind};
use crate::{ActorId, Dot, Hlc, Lattice, Met, Stamp, deferred_drop};

/// All contributions to a key in one epoch, or the subset that a delta carries.
#[derive(Clone, Debug, Serialize)]
pub struct Contents {
    /// The highest stamp of a contribution.
    latest: Stamp,
    /// For a counter, whether shares may be missing. Collections track this themselves.
    partial: bool,
    data: Data,
    /// See [`Origin::unbroken_since`](crate::Origin). Local to this node and never replicated.
    #[serde(skip)]
    unbroken_since: u64,
    /// See [`doubted_since`](Self::doubted_since). Local to this node and never replicated.
    #[serde(skip)]
    doubted_since: Option<Hlc>,
    /// Whether these are increments of a value that has expired. The entry encodes this.
    #[serde(skip)]
    on_value: bool,
}

impl<'de> Deserialize<'de> for Contents {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Wire {
            latest: Stamp,
            partial: bool,
            data: Data,
        }

        let Wire { latest, partial, data } = Wire::deserialize(deserializer)?;
        if partial && data.kind() != Kind::String {
            return Err(D::Error::custom("a collection is marked as a partial counter"));
        }
        Ok(Self::from_parts(latest, partial, data))
    }
}

impl PartialEq for Contents {
    /// Compares the contributions and ignores node-local metadata.
    fn eq(&self, other: &Self) -> bool {
        (self.latest, self.partial) == (other.latest, other.partial) && self.data == other.data
    }
}

impl Drop for Contents {
    fn drop(&mut self) {
        if deferred_drop::applies_to(&self.data) {
            let bytes = self.payload_bytes();
            deferred_drop::defer(&mut self.data, bytes);
        }
    }
}

/// Data lost in a merge of a key's contents.
#[derive(Clone, Debug, PartialEq)]
pub enum Lost {
    /// One element was written concurrently. For a sorted set, the values are the scores as text.
    Element(Met<Bytes>),
    /// The key was created concurrently with two different types.
    Type {
        /// The type whose contributions were discarded.
        losing: Kind,
        /// The stamp of the latest discarded contribution.
        losing_stamp: Stamp,
        /// The type that was kept.
        winning: Kind,
        /// The stamp of the latest contribution to the winning type.
        winning_stamp: Stamp,
    },
}

impl Contents {
    /// Creates a state without contributions.
    pub fn new(kind: Kind) -> Self {
        Self::from_parts(Stamp::ZERO, false, Data::new(kind))
    }

    /// Creates a delta without contributions.
    pub fn delta(kind: Kind) -> Self {
        Self::from_parts(Stamp::ZERO, kind == Kind::String, Data::delta(kind))
    }

    #[inline]
    fn from_parts(latest: Stamp, partial: bool, data: Data) -> Self {
        Self { latest, partial, data, unbroken_since: 0, doubted_since: None, on_value: false }
    }

    /// Returns the local sequence number since which this node has held the contents continuously, or 0 if it
    /// has never dropped any.
    pub fn unbroken_since(&self) -> u64 {
        self.unbroken_since
    }

    /// Records that this node may have dropped its own contributions up to sequence number `seq`.
    pub fn set_unbroken_since(&mut self, seq: u64) {
        self.unbroken_since = seq;
    }

    /// Returns the time since which this node may lack contributions that it once held, because it dropped
    /// contents before these arrived. Applies to both deltas and full states.
    pub fn doubted_since(&self) -> Option<Hlc> {
        self.doubted_since
    }

    /// Sets the time since which contributions may be missing, or clears it with `None`.
    pub fn set_doubted_since(&mut self, since: Option<Hlc>) {
        self.doubted_since = since;
    }

    pub(crate) fn is_on_value(&self) -> bool {
        self.on_value
    }

    pub(crate) fn set_on_value(&mut self, on_value: bool) {
        self.on_value = on_value && self.kind() == Kind::String;
    }

    /// Returns the highest stamp of any contribution, or [`Stamp::ZERO`] if there are none.
    pub fn latest(&self) -> Stamp {
        self.latest
    }

    /// Returns the contributions.
    pub fn data(&self) -> &Data {
        &self.data
    }

    /// Returns the contributions for modification by a write, and records the write's stamp.
    pub fn data_mut(&mut self, stamp: Stamp) -> &mut Data {
        self.latest = self.latest.max(stamp);
        &mut self.data
    }

    /// Returns the type of the contents.
    pub fn kind(&self) -> Kind {
        self.data.kind()
    }

    /// Returns whether there are no elements. Metadata of removed elements may remain.
    pub fn is_empty(&self) -> bool {
        self.data.is_empty()
    }

    /// Returns whether there are no elements that have not expired by `now_ms` (Unix milliseconds).
    pub(crate) fn is_empty_at(&self, now_ms: u64) -> bool {
        match &self.data {
            Data::Map(fields) => fields.count(now_ms) == 0,
            data => data.is_empty(),
        }
    }

    /// Removes the elements that have expired by `now_ms` (Unix milliseconds). Returns whether there were
    /// any.
    pub fn purge(&mut self, now_ms: u64) -> bool {
        self.purge_at_most(usize::MAX, now_ms)
    }

    /// Like [`purge`](Self::purge), for only the `limit` elements that expired first.
    ///
    /// Under an [`Unfreed`](crate::Unfreed) guard, a large map without counters whose elements have all expired loses
    /// them at once, and leaves them to the guard.
    pub fn purge_at_most(&mut self, limit: usize, now_ms: u64) -> bool {
        if !self.may_be_due(now_ms) {
            return false;
        }
        let may_defer = deferred_drop::applies_to(&self.data);
        let Data::Map(fields) = &mut self.data else { return false };
        if may_defer && let Some(emptied) = fields.emptied_by_purge(now_ms) {
            let bytes = fields.payload_bytes();
            deferred_drop::defer(&mut self.data, bytes);
            self.data = Data::Map(emptied);
            return true;
        }
        fields.purge_at_most(limit, now_ms) > 0
    }

    /// Returns whether `delta` only puts members of a set or sorted set that exist here, with their scores.
    pub(crate) fn shows_members_of(&self, delta: &Self) -> bool {
        match (&self.data, &delta.data) {
            (Data::Set(ours), Data::Set(theirs)) => ours.shows_puts_of(theirs, |_, ()| true),
            (Data::SortedSet(ours), Data::SortedSet(theirs)) => {
                ours.shows_puts_of(theirs, |member, score| member.score().to_bits() == score.0.to_bits())
            }
            _ => false,
        }
    }

    /// Returns whether any element has an expiry.
    pub fn has_expiries(&self) -> bool {
        matches!(&self.data, Data::Map(fields) if fields.has_expiries())
    }

    /// Returns whether [`purge`](Self::purge) may remove anything at `now_ms` (Unix milliseconds). The check
    /// is cheap and false positives are rare.
    pub fn may_be_due(&self, now_ms: u64) -> bool {
        matches!(&self.data, Data::Map(fields) if fields.may_be_due(now_ms))
    }

    /// Returns the sequence number of an actor's latest contribution, or 0 if there is none.
    pub fn last_of(&self, actor: ActorId) -> u64 {
        self.tops().filter(|dot| dot.actor == actor).map(|dot| dot.seq).max().unwrap_or(0)
    }

    /// Returns the dot of each actor's latest contribution.
    pub(crate) fn tops(&self) -> impl Iterator<Item = Dot> {
        self.data.tops()
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        size_of::<Self>() + self.data.heap_bytes()
    }

    pub(crate) fn payload_bytes(&self) -> usize {
        size_of::<Self>()
            + match &self.data {
                Data::Counter(counter) => counter.heap_bytes(),
                Data::Values(fields) | Data::Map(fields) => fields.payload_bytes(),
                Data::Set(fields) => fields.payload_bytes(),
                Data::SortedSet(fields) => fields.payload_bytes(),
            }
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        Self::fingerprint_of(self.kind(), self.data.fingerprint())
    }

    /// Returns the fingerprint of contents whose counter or collection has the fingerprint `data`.
    #[inline]
    pub(crate) fn fingerprint_of(kind: Kind, data: u64) -> u64 {
        xxh3_64_with_seed(&data.to_le_bytes(), kind as u64)
    }

    /// Returns whether this is a delta, which lists some contributions and implies nothing about the others.
    pub fn is_delta(&self) -> bool {
        match &self.data {
            Data::Counter(_) => self.partial,
            Data::Values(fields) | Data::Map(fields) => fields.is_delta(),
            Data::Set(fields) => fields.is_delta(),
            Data::SortedSet(fields) => fields.is_delta(),
        }
    }

    /// Turns a delta into a full state, for use when nothing else is known about the key.
    pub(crate) fn settle(&mut self) {
        self.partial = false;
        match &mut self.data {
            Data::Counter(_) => {}
            Data::Values(fields) | Data::Map(fields) => fields.settle(),
            Data::Set(fields) => fields.settle(),
            Data::SortedSet(fields) => fields.settle(),
        }
    }

    /// Turns a full state into a delta, for use when other replicas hold more contributions.
    pub(crate) fn unsettle(&mut self) {
        match &mut self.data {
            Data::Counter(_) => self.partial = true,
            Data::Values(fields) | Data::Map(fields) => fields.unsettle(),
            Data::Set(fields) => fields.unsettle(),
            Data::SortedSet(fields) => fields.unsettle(),
        }
    }

    /// Merges another state of the same epoch, calling `lost` for each loss. Returns whether anything
    /// changed. Of two types, the greater [`Kind`] stays. [`Entry::merge`](crate::Entry::merge) decides between types
    /// by time instead, which needs the epoch.
    pub fn merge(&mut self, other: &Self, mut lost: impl FnMut(Lost)) -> bool {
        let our_latest = self.latest;
        let later = other.latest > self.latest;
        self.latest = self.latest.max(other.latest);
        if self.kind() != other.kind() {
            let wins = other.kind() > self.kind();
            let ours = (&*self, our_latest);
            let theirs = (other, other.latest);
            let ((losing, losing_stamp), (winning, winning_stamp)) =
                if wins { (ours, theirs) } else { (theirs, ours) };
            if !losing.is_empty() {
                lost(Lost::Type {
                    losing: losing.kind(),
                    losing_stamp,
                    winning: winning.kind(),
                    winning_stamp,
                });
            }
            if wins {
                let delta = self.is_delta();
                self.data = other.data.clone();
                self.partial = other.partial;
                if !delta {
                    self.settle();
                }
            }
            return later | wins;
        }
        let completed = self.partial && !other.partial;
        self.partial &= other.partial;
        later
            | completed
            | match (&mut self.data, &other.data) {
                (Data::Counter(ours), Data::Counter(theirs)) => ours.join(theirs),
                (Data::Map(ours), Data::Map(theirs)) => ours.merge(theirs, |met| lost(Lost::Element(met))),
                (Data::SortedSet(ours), Data::SortedSet(theirs)) => ours.merge(theirs, |met| {
                    let met = met.map(|score| Bytes::from(score.0.to_string()));
                    if met.losing_value != met.winning_value {
                        lost(Lost::Element(met));
                    }
                }),
                // Set members have no value to lose, and a multi-value register keeps all concurrent values.
                (Data::Set(ours), Data::Set(theirs)) => ours.join(theirs),
                (Data::Values(ours), Data::Values(theirs)) => ours.join(theirs),
                _ => false,
            }
    }
}

impl<P> Met<P> {
    fn map<Q>(self, change: impl Fn(P) -> Q) -> Met<Q> {
        let Self { name, losing, losing_value, winning, winning_value } = self;
        let losing_value = change(losing_value);
        let winning_value = change(winning_value);
        Met { name, losing, losing_value, winning, winning_value }
    }
}

impl Lattice for Contents {
    fn join(&mut self, other: &Self) -> bool {
        self.merge(other, |_| {})
    }

    fn equivalent(&self, other: &Self) -> bool {
        self.data == other.data
    }
}
