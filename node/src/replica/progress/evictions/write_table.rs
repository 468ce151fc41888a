//! The evicted writes of a debt by the hashes of their keys.
//!
//! A purge looks up every key of the store, and a handover compares whole debts, so lookups must be cheap.

use std::hash::{BuildHasher, Hash, Hasher};
use std::sync::OnceLock;

use hashbrown::HashTable;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use xxhash_rust::xxh3::{Xxh3DefaultBuilder, xxh3_128};

use super::evicted_write::EvictedWrite;

/// A hash table. Key hashes are keyed and uniform, so they are not hashed again. It is encoded like a map, in
/// an order that depends only on its insertions.
#[derive(Debug, Clone, Default)]
pub(super) struct WriteTable {
    writes: HashTable<(u64, EvictedWrite)>,
    listed_bytes: usize,
    /// The sum of the entries' checksums, which does not depend on their order. A debt is offered to many peers between
    /// two changes.
    checksum: OnceLock<u128>,
}

fn checksum_of(hash: u64, write: &EvictedWrite) -> u128 {
    let mut words = [hash, write.time.bits(), write.writes.version()];
    if write.is_listed() {
        words[2] = Xxh3DefaultBuilder::new().hash_one(&write.writes);
    }
    xxh3_128(words.map(u64::to_le_bytes).as_flattened())
}

impl WriteTable {
    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    /// Returns the memory that the listed writes take.
    pub(super) fn listed_bytes(&self) -> usize {
        self.listed_bytes
    }

    pub(super) fn get(&self, hash: u64) -> Option<&EvictedWrite> {
        self.writes.find(hash, |(other, _)| *other == hash).map(|(_, write)| write)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &EvictedWrite)> {
        self.writes.iter().map(|(hash, write)| (*hash, write))
    }

    /// Adds a write, or merges it with the known write of its key.
    pub(super) fn merge(&mut self, hash: u64, write: &EvictedWrite) {
        self.checksum.take();
        if let Some((_, known)) = self.writes.find_mut(hash, |(other, _)| *other == hash) {
            self.listed_bytes -= known.writes.heap_bytes();
            known.merge(write);
            self.listed_bytes += known.writes.heap_bytes();
        } else {
            self.writes.insert_unique(hash, (hash, write.clone()), |(hash, _)| *hash);
            self.listed_bytes += write.writes.heap_bytes();
        }
    }
}

impl PartialEq for WriteTable {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().all(|(hash, write)| other.get(hash) == Some(write))
    }
}

impl Eq for WriteTable {}

impl Hash for WriteTable {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let sum = || self.iter().map(|(hash, write)| checksum_of(hash, write)).fold(0, u128::wrapping_add);
        self.checksum.get_or_init(sum).hash(hasher);
    }
}

impl Serialize for WriteTable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(&self.writes)
    }
}

impl<'de> Deserialize<'de> for WriteTable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let writes = Vec::<(u64, EvictedWrite)>::deserialize(deserializer)?;
        let mut table = Self { writes: HashTable::with_capacity(writes.len()), ..Self::default() };
        writes.iter().for_each(|(hash, write)| table.merge(*hash, write));
        Ok(table)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rumour_crdt::{Hlc, WriteSet};
    use rumour_transport::codec;

    use super::*;

    fn write(time: u64) -> EvictedWrite {
        EvictedWrite { time: Hlc::from_bits(time), writes: WriteSet::of_version(7) }
    }

    #[test]
    fn table_and_map_decode_each_other_and_the_checksum_ignores_the_order() {
        let map = BTreeMap::from_iter((0..100_u64).map(|key| (key << 50 | key, write(key + 1))));
        let mut table = WriteTable::default();
        for (hash, latest) in map.iter().rev() {
            table.merge(*hash, &write(0));
            table.merge(*hash, latest);
        }

        let from_map: WriteTable = codec::decode(&codec::encode(&map).unwrap()).unwrap();
        let from_table: BTreeMap<u64, EvictedWrite> = codec::decode(&codec::encode(&table).unwrap()).unwrap();

        let checksum = |table: &WriteTable| Xxh3DefaultBuilder::new().hash_one(table);
        assert_eq!((&from_map, checksum(&from_map)), (&table, checksum(&table)));
        assert_eq!(from_table, map);
    }
}
