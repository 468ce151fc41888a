//! One element of a collection.

use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::counter::counted;
use crate::listed::Listed;
use crate::{Counter, DotSet, Expiry, Stamp};

/// One element of a collection: its counter, and the puts that no later write has observed and replaced or
/// removed.
///
/// Multiple puts are concurrent with each other. Reads return the put with the highest stamp.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Field<P> {
    pub(super) puts: SmallVec<Put<P>, 1>,
    pub(super) counter: Option<Box<Counter>>,
}

/// One write of an element.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Put<P> {
    /// The stamp of the write.
    pub stamp: Stamp,
    /// The value written.
    pub value: P,
    /// `Some` if an expiry was ever set on this put.
    pub(super) expiry: Option<Box<Expiry>>,
}

impl<P> Put<P> {
    pub(super) fn new(stamp: Stamp, value: P, expires_at_ms: Option<u64>) -> Self {
        let expiry = expires_at_ms.map(|at_ms| Box::new(Expiry { at_ms: Some(at_ms), stamp }));
        Self { stamp, value, expiry }
    }

    /// Returns the expiry time in Unix milliseconds, or `None` if the put does not expire.
    pub fn expires_at_ms(&self) -> Option<u64> {
        self.expiry.as_ref().and_then(|expiry| expiry.at_ms)
    }

    /// Returns the stamp of the latest write that has changed the expiry, if any has.
    pub(crate) fn expiry_change(&self) -> Option<Stamp> {
        self.expiry.as_ref().map(|expiry| expiry.stamp).filter(|stamp| *stamp > self.stamp)
    }
}

impl<P> Field<P> {
    /// Creates an element that consists of one put without an expiry.
    pub(super) fn plain(stamp: Stamp, value: P) -> Self {
        Self { puts: SmallVec::inline([Put { stamp, value, expiry: None }]), counter: None }
    }

    pub(super) fn is_plain(&self) -> bool {
        self.counter.is_none() && matches!(&self.puts[..], [Put { expiry: None, .. }])
    }

    /// Returns the put with the highest stamp, which is the visible one.
    pub fn top(&self) -> Option<&Put<P>> {
        self.puts.iter().max_by_key(|put| put.stamp)
    }

    /// Returns all concurrent puts, in unspecified order.
    pub fn puts(&self) -> &[Put<P>] {
        &self.puts
    }

    /// Returns the element's counter, if it has any shares.
    pub fn counter(&self) -> Option<&Counter> {
        self.counter.as_deref()
    }

    /// Returns whether the element is present, ignoring expiry.
    pub fn is_visible(&self) -> bool {
        !self.puts.is_empty() || self.counter.as_ref().is_some_and(|counter| counter.is_active())
    }

    /// Returns whether the element has expired by `now_ms` (Unix milliseconds).
    pub fn is_due(&self, now_ms: u64) -> bool {
        self.expires_at_ms().is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// Returns the expiry time in Unix milliseconds, or `None` if the element does not expire.
    pub fn expires_at_ms(&self) -> Option<u64> {
        self.top().and_then(Put::expires_at_ms)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.puts.is_empty() && self.counter.as_ref().is_none_or(|counter| counter.is_empty())
    }

    /// Returns the heap usage in bytes.
    pub(super) fn heap_bytes_with_values(&self) -> usize
    where
        P: super::Payload,
    {
        self.heap_bytes() + self.puts.iter().map(|put| put.value.heap_bytes()).sum::<usize>()
    }

    /// Returns the heap usage in bytes, excluding the values.
    pub(super) fn heap_bytes(&self) -> usize {
        // Use lengths rather than capacities, so that a clone reports the same size as the original.
        let spilled = if self.puts.len() > 1 { self.puts.len() * size_of::<Put<P>>() } else { 0 };
        let expiries = self.puts.iter().filter(|put| put.expiry.is_some()).count() * size_of::<Expiry>();
        spilled
            + expiries
            + self.counter.as_ref().map_or(0, |counter| size_of::<Counter>() + counter.heap_bytes())
    }

    /// Returns a fingerprint that is equal for equal elements, or 0 for an empty element.
    pub(super) fn fingerprint(&self, key_hash: u64) -> u64 {
        if self.is_empty() {
            return 0;
        }
        let counter = self.counter.as_ref().map_or(key_hash, |counter| counter.fingerprint(key_hash));
        // The hashes are summed because concurrent puts are unordered.
        self.puts.iter().fold(counter.max(1), |sum, put| {
            let expiry = put.expiry.as_ref().map_or(Stamp::ZERO, |expiry| expiry.stamp);
            sum.wrapping_add(put_fingerprint(put.stamp, expiry, key_hash))
        })
    }
}

/// Returns a put's part in the [fingerprint](Field::fingerprint) of its element.
#[inline]
pub(super) fn put_fingerprint(Stamp { time, actor, seq }: Stamp, expiry: Stamp, key_hash: u64) -> u64 {
    let words = [time.bits(), actor.get(), seq, expiry.time.bits(), expiry.actor.get(), expiry.seq];
    xxh3_64_with_seed(words.map(u64::to_le_bytes).as_flattened(), key_hash)
}

impl Field<Bytes> {
    /// Returns the visible value of a map field. If the field was incremented, this is the put value (or
    /// zero) plus the increments, as decimal text.
    pub fn text(&self) -> Bytes {
        let counted_up = self.counter().filter(|counter| counter.is_active()).map(Counter::total);
        match (self.top(), counted_up) {
            (Some(put), None) => put.value.clone(),
            (Some(put), Some(sum)) => counted(&put.value, sum),
            (None, sum) => counted(b"0", sum.unwrap_or_default()),
        }
    }
}

impl<P> Default for Field<P> {
    fn default() -> Self {
        Self { puts: SmallVec::new(), counter: None }
    }
}

impl<'de, P: Deserialize<'de>> Deserialize<'de> for Field<P> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (Listed(puts), counter) = <(Listed<Put<P>>, Option<Box<Counter>>)>::deserialize(deserializer)?;
        for (at, put) in puts.iter().enumerate() {
            if puts[..at].iter().any(|other| other.stamp.dot() == put.stamp.dot()) {
                return Err(D::Error::custom("an element has a duplicate put"));
            }
            if put.stamp.seq == 0 || put.expiry.as_ref().is_some_and(|expiry| expiry.stamp < put.stamp) {
                return Err(D::Error::custom(
                    "a put has sequence number zero, or an expiry stamp older than the put",
                ));
            }
        }
        Ok(Self { puts, counter })
    }
}

impl<P: Clone> Field<P> {
    /// Merges the same element from another state, and returns whether anything changed. A put that a state
    /// has seen but does not hold counts as removed. Calls `meets(loser, winner)` for each pair of an
    /// incoming put and a concurrent local put.
    pub(super) fn join(
        &mut self,
        seen: &DotSet,
        other: &Self,
        other_seen: &DotSet,
        meets: impl FnMut(&Put<P>, &Put<P>),
    ) -> bool {
        self.join_puts(seen, other, other_seen, meets) | self.join_counter(seen, other.counter(), other_seen)
    }

    pub(super) fn join_puts(
        &mut self,
        seen: &DotSet,
        other: &Self,
        other_seen: &DotSet,
        mut meets: impl FnMut(&Put<P>, &Put<P>),
    ) -> bool {
        let before = self.puts.len();
        self.puts.retain(|put| {
            other.puts.iter().any(|theirs| theirs.stamp == put.stamp) || !other_seen.contains(put.stamp.dot())
        });
        let mut changed = self.puts.len() != before;
        for theirs in &other.puts {
            match self.puts.iter_mut().find(|put| put.stamp == theirs.stamp) {
                Some(put) => changed |= join_expiry(&mut put.expiry, &theirs.expiry),
                None if seen.contains(theirs.stamp.dot()) => {}
                None => {
                    for put in self.puts.iter().filter(|put| !other.puts.iter().any(|o| o.stamp == put.stamp))
                    {
                        if put.stamp < theirs.stamp { meets(put, theirs) } else { meets(theirs, put) }
                    }
                    self.puts.push(theirs.clone());
                    changed = true;
                }
            }
        }
        changed
    }

    pub(super) fn join_counter(
        &mut self,
        seen: &DotSet,
        theirs: Option<&Counter>,
        their_seen: &DotSet,
    ) -> bool {
        if self.counter.is_none() && theirs.is_none_or(Counter::is_empty) {
            return false;
        }
        let changed = self.counter.get_or_insert_default().merge(seen, theirs, their_seen);
        self.counter.take_if(|counter| counter.is_empty());
        changed
    }
}

fn join_expiry(ours: &mut Option<Box<Expiry>>, theirs: &Option<Box<Expiry>>) -> bool {
    let rank = |expiry: &Option<Box<Expiry>>| expiry.as_ref().map(|expiry| (expiry.stamp, expiry.at_ms));
    let later = rank(theirs) > rank(ours);
    if later {
        ours.clone_from(theirs);
    }
    later
}
