//! The on-disk format of an evicted entry. No other process ever reads it.

use bytes::Bytes;
use rumour_crdt::{Entry, Stamp};
use rumour_transport::codec;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct DiskRecord {
    pub(super) key: Bytes,
    pub(super) entry: Entry,
    /// The latest invalidation of the key that had not hidden the entry at eviction time. A collection may
    /// have been recreated with an earlier stamp than that invalidation.
    pub(super) outlived: Stamp,
}

impl DiskRecord {
    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.key.len() + self.entry.heap_bytes()
    }

    /// Encodes the record with a checksum that is valid only for this record `number`.
    pub(super) fn encode(&self, number: u64) -> Option<Bytes> {
        let mut bytes = Vec::with_capacity(self.memory_bytes());
        codec::encode_onto(&mut bytes, self).ok()?;
        bytes.extend(xxh3_64_with_seed(&bytes, number).to_le_bytes());
        Some(bytes.into())
    }

    pub(super) fn decode(bytes: &[u8], number: u64) -> Option<Self> {
        let (encoded, checksum) = bytes.split_last_chunk()?;
        (xxh3_64_with_seed(encoded, number) == u64::from_le_bytes(*checksum))
            .then(|| codec::decode(encoded).ok())?
    }
}

#[cfg(test)]
mod tests {
    use rumour_crdt::{ActorId, Minter};

    use super::*;

    #[test]
    fn lock_returns_from_disk_with_its_mark() {
        let mut entry =
            Entry::value("token".into(), Some(9_000), Minter::new(ActorId::new(1)).mint(1, None), None);
        entry.mark_conditional();
        let record = DiskRecord { key: "lock".into(), entry, outlived: Stamp::ZERO };
        assert_eq!(DiskRecord::decode(&record.encode(1).unwrap(), 1), Some(record));
    }
}
