//! A bounded set of evicted keys: exact while it is small, and a Bloom filter afterwards.

use bytes::Bytes;
use rumour_crdt::Hlc;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::write_table::WriteTable;

/// An exact set of this size takes about half the memory of the filter.
const EXACT_LIMIT: usize = if cfg!(test) { 256 } else { 65_536 };
/// With three probes, one million keys give 0.06 % false positives and three million 1.3 %.
const FILTER_BYTES: usize = 4 << 20;
const PROBES: u64 = 3;
/// A set with this many keys counts as large, because sending it takes several datagrams.
const LARGE_KEYS_MIN: usize = 200;

/// The write of a key that was evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct EvictedWrite {
    /// The time of the write. A copy of a later epoch has replaced it.
    pub(crate) time: Hlc,
    /// The version of the evicted entry, or 0 if it is unknown. A copy of this version contains the write.
    pub(crate) version: u64,
}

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

impl EvictedWrite {
    /// Whether a copy of this epoch and version may lack the write.
    pub(crate) fn may_be_missing_from(self, epoch: Hlc, version: u64) -> bool {
        epoch <= self.time && version != self.version
    }

    /// Returns a write that represents both. The version is kept only if it is equal, because neither evicted
    /// state need contain the other.
    pub(crate) fn merged(self, other: Self) -> Self {
        let version = if self.version == other.version { self.version } else { 0 };
        Self { time: self.time.max(other.time), version }
    }
}

impl KeyHashFilter {
    pub(crate) fn insert(&mut self, hash: u64, write: EvictedWrite) {
        if self.bits.is_empty() {
            self.exact.merge(hash, write);
            if self.exact.len() > EXACT_LIMIT {
                self.convert_to_filter();
            }
        } else {
            self.until = self.until.max(write.time);
            probes(hash).for_each(|(byte, bit)| self.bits[byte] |= bit);
        }
    }

    /// The latest write of this key that may be in the set.
    pub(crate) fn get(&self, hash: u64) -> Option<EvictedWrite> {
        if self.bits.is_empty() {
            return self.exact.get(hash);
        }
        let is_set = probes(hash).all(|(byte, bit)| self.bits[byte] & bit != 0);
        is_set.then_some(EvictedWrite { time: self.until, version: 0 })
    }

    /// Returns whether this set doubts every copy that `other` doubts.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        if other.bits.is_empty() {
            let mut writes = other.exact.iter();
            return writes.all(|(hash, write)| self.get(hash).is_some_and(|own| own.merged(write) == own));
        }
        !self.bits.is_empty()
            && self.until >= other.until
            // A loop without an early exit is vectorised.
            && self.bits.iter().zip(&other.bits).fold(0, |missing, (own, other)| missing | other & !own) == 0
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        if !other.bits.is_empty() {
            self.convert_to_filter();
            self.until = self.until.max(other.until);
            self.bits.iter_mut().zip(&other.bits).for_each(|(own, other)| *own |= other);
        }
        other.exact.iter().for_each(|(hash, write)| self.insert(hash, write));
    }

    pub(crate) fn is_large(&self) -> bool {
        !self.bits.is_empty() || self.exact.len() >= LARGE_KEYS_MIN
    }

    /// Whether a filter that a peer sent can be used.
    pub(crate) fn is_well_formed(&self) -> bool {
        [0, FILTER_BYTES].contains(&self.bits.len()) && self.exact.len() <= EXACT_LIMIT
    }

    fn convert_to_filter(&mut self) {
        self.bits.resize(FILTER_BYTES, 0);
        std::mem::take(&mut self.exact).iter().for_each(|(hash, write)| self.insert(hash, write));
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
    use rumour_transport::codec;
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    fn hash(key: u64) -> u64 {
        xxh3_64(&key.to_le_bytes())
    }

    fn filter_of(keys: std::ops::Range<u64>) -> KeyHashFilter {
        let mut filter = KeyHashFilter::default();
        keys.for_each(|key| filter.insert(hash(key), EvictedWrite { time: Hlc::from_bits(key), version: 7 }));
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
    fn set_includes_only_its_own_keys_and_times_in_either_form() {
        let set = |keys: u64, time: u64| {
            let mut set = KeyHashFilter::default();
            for key in 0..keys {
                set.insert(key << 8, EvictedWrite { time: Hlc::from_bits(time), version: 0 });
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
