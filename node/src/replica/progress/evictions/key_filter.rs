//! A bounded set of evicted keys: exact while it is small, and a Bloom filter afterwards.
//!
//! Counters and collections stay exact beside the filter, so that a flood of values does not cost those in use.

use bytes::Bytes;
use rumour_crdt::Hlc;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::evicted_write::EvictedWrite;
use super::write_table::WriteTable;

/// An exact set of this size takes about as much memory as the filter.
const EXACT_LIMIT: usize = if cfg!(test) { 256 } else { 65_536 };
/// Maximum memory for listed writes. A list takes over 128 bytes, so these keys alone never fill the exact set.
const LISTED_BYTES_LIMIT: usize = 128 * EXACT_LIMIT;
/// With three probes, one million keys give 0.06 % false positives and three million 1.3 %.
const FILTER_BYTES: usize = 4 << 20;
const PROBES: u64 = 3;
/// A set of this size counts as large, because it does not fit into one datagram.
const LARGE_BYTES_MIN: usize = 1_000;
/// The encoded size of a key's hash, time and version.
const KEY_BYTES: usize = 27;

/// Keys by their hashes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct KeyHashFilter {
    exact: WriteTable,
    /// Empty until the exact set has overflowed.
    #[serde(serialize_with = "serialize_bits", deserialize_with = "deserialize_bits")]
    bits: Vec<u8>,
    /// The time of the latest write in `bits`.
    until: Hlc,
}

impl KeyHashFilter {
    pub(crate) fn insert(&mut self, hash: u64, write: &EvictedWrite) {
        let has_room = self.exact.listed_bytes() + write.writes.heap_bytes() <= LISTED_BYTES_LIMIT;
        if write.is_listed() && !has_room {
            return self.insert(hash, &write.by_version());
        }
        if !self.bits.is_empty() && !write.is_listed() && self.exact.get(hash).is_none() {
            self.until = self.until.max(write.time);
            return probes(hash).for_each(|(byte, bit)| self.bits[byte] |= bit);
        }
        self.exact.merge(hash, write);
        if self.exact.len() > EXACT_LIMIT {
            self.convert_to_filter();
        }
    }

    /// The writes to this key that may be in the set.
    pub(crate) fn get(&self, hash: u64) -> Option<EvictedWrite> {
        let mut found = self.exact.get(hash).cloned();
        if !self.bits.is_empty() && probes(hash).all(|(byte, bit)| self.bits[byte] & bit != 0) {
            let filtered = EvictedWrite::until(self.until);
            found.get_or_insert_with(|| filtered.clone()).merge(&filtered);
        }
        found
    }

    /// Returns whether this set doubts every copy that `other` doubts.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        let has_filtered_keys = other.bits.is_empty()
            || !self.bits.is_empty()
                && self.until >= other.until
                // A loop without an early exit is vectorised.
                && self.bits.iter().zip(&other.bits).fold(0, |missing, (own, other)| missing | other & !own) == 0;
        has_filtered_keys
            && other.exact.iter().all(|(hash, write)| self.get(hash).is_some_and(|own| own.includes(write)))
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        if !other.bits.is_empty() {
            self.convert_to_filter();
            self.until = self.until.max(other.until);
            self.bits.iter_mut().zip(&other.bits).for_each(|(own, other)| *own |= other);
        }
        for (hash, write) in other.exact.iter() {
            // A repeated write must not be taken for one that needs more room.
            if !self.exact.get(hash).is_some_and(|own| own.includes(write)) {
                self.insert(hash, write);
            }
        }
    }

    pub(crate) fn is_large(&self) -> bool {
        self.bits.len() + self.exact.len() * KEY_BYTES + self.exact.listed_bytes() >= LARGE_BYTES_MIN
    }

    /// Whether a filter that a peer sent can be used.
    pub(crate) fn is_well_formed(&self) -> bool {
        [0, FILTER_BYTES].contains(&self.bits.len()) && self.exact.len() <= EXACT_LIMIT
    }

    pub(super) fn take_exact(&mut self) -> WriteTable {
        std::mem::take(&mut self.exact)
    }

    fn convert_to_filter(&mut self) {
        self.bits.resize(FILTER_BYTES, 0);
        self.take_exact().iter().for_each(|(hash, write)| self.insert(hash, write));
    }
}

/// Writes the same bytes as the derived code, which would handle them one by one.
fn serialize_bits<S: Serializer>(bits: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bits)
}

fn deserialize_bits<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    Bytes::deserialize(deserializer).map(Vec::from)
}

/// The byte and the bit of each probe. Key hashes are keyed and uniform, so their halves serve as two hash functions.
fn probes(hash: u64) -> impl Iterator<Item = (usize, u8)> {
    (0..PROBES).map(move |probe| {
        let bit = hash.wrapping_add(probe * (hash >> 32 | 1)) as usize % (FILTER_BYTES * 8);
        (bit / 8, 1 << (bit % 8))
    })
}

#[cfg(test)]
mod tests {
    use rumour_crdt::{ActorId, Amount, Data, Entry, Kind, Minter, Origin, Stamp, WriteSet};
    use rumour_transport::codec;
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    fn hash(key: u64) -> u64 {
        xxh3_64(&key.to_le_bytes())
    }

    fn write(time: u64) -> EvictedWrite {
        EvictedWrite { time: Hlc::from_bits(time), writes: WriteSet::of_version(7) }
    }

    /// Returns the states of a counter after each of its increments.
    fn counter(increments: u64) -> Vec<Entry> {
        let mut minter = Minter::new(ActorId::new(1));
        let mut entry = Entry::grounded(None, Kind::String, Stamp::ZERO);
        let increment = |now_ms| {
            let origin = Origin { stamp: minter.mint(now_ms, None), unbroken_since: 0 };
            if let Some(Data::Counter(counter)) = entry.contents_mut().map(|it| it.data_mut(origin.stamp)) {
                counter.add(Amount::Integer(1), origin);
            }
            entry.clone()
        };
        (1..=increments).map(increment).collect()
    }

    fn filter_of(keys: std::ops::Range<u64>) -> KeyHashFilter {
        let mut filter = KeyHashFilter::default();
        keys.for_each(|key| filter.insert(hash(key), &write(key)));
        filter
    }

    #[test]
    fn merged_filters_keep_every_key_and_few_others() {
        for (own, other) in [(10, 20), (10, 5_000), (5_000, 5_010), (5_000, 200_000)] {
            let mut filter = filter_of(0..own);
            filter.merge(&filter_of(own..other));
            assert!(
                (0..other).all(|key| filter.get(hash(key)).is_some_and(|write| write.time.bits() >= key))
            );
            let wrong = (other..other + 10_000).filter(|key| filter.get(hash(*key)).is_some()).count();
            assert!(wrong < 5 && filter.is_well_formed(), "{wrong} false positives among {other} keys");
        }
    }

    #[test]
    fn filter_is_encoded_as_in_wire_version_6() {
        let filter = filter_of(0..300);
        let exact = std::collections::BTreeMap::<u64, EvictedWrite>::new();
        let encoded = codec::encode(&filter).unwrap();
        assert!(encoded == codec::encode(&(exact, &filter.bits, filter.until)).unwrap());
        assert!(codec::decode::<KeyHashFilter>(&encoded).unwrap() == filter);
    }

    #[test]
    fn exact_set_spares_copies_that_contain_or_replace_the_write() {
        let write = filter_of(5..6).get(hash(5)).unwrap();
        let is_stale = |epoch, version| write.may_be_missing_from(Hlc::from_bits(epoch), version);
        assert_eq!(
            [is_stale(4, 1), is_stale(5, 1), is_stale(5, 7), is_stale(6, 1)],
            [true, true, false, false]
        );
    }

    #[test]
    fn counter_stays_exact_in_a_flood_of_values() {
        let (states, key) = (counter(3), hash(1 << 40));
        let mut filter = KeyHashFilter::default();
        filter.insert(key, &EvictedWrite::of(&states[0]));
        filter.merge(&filter_of(0..5_000));
        filter.insert(key, &EvictedWrite::of(&states[1]));

        let write = filter.get(key).unwrap();
        assert_eq!(Vec::from_iter(states.iter().map(|state| write.is_within(state))), [false, true, true]);
    }

    #[test]
    fn counters_beyond_the_limit_are_doubted_without_their_lists() {
        let states = counter(2);
        let mut filter = KeyHashFilter::default();
        (0..1_000).for_each(|key| filter.insert(hash(key), &EvictedWrite::of(&states[0])));

        let spares = |key| filter.get(hash(key)).unwrap().is_within(&states[1]);
        assert!(spares(0) && !spares(999) && (0..1_000).all(|key| filter.get(hash(key)).is_some()));
        assert!(filter.exact.listed_bytes() <= LISTED_BYTES_LIMIT && filter.is_well_formed());
    }

    #[test]
    fn set_includes_only_its_own_keys_and_times_in_either_form() {
        let set = |keys: u64, time: u64| {
            let mut set = KeyHashFilter::default();
            for key in 0..keys {
                set.insert(key << 8, &EvictedWrite::until(Hlc::from_bits(time)));
            }
            set
        };
        for (fewer, more) in [(10, 20), (10, 400), (300, 400)] {
            assert!(set(more, 5).includes(&set(fewer, 5)));
            assert!(!set(fewer, 5).includes(&set(more, 5)));
            assert!(!set(more, 5).includes(&set(fewer, 6)));
        }
    }
}
