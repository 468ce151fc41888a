//! The memory location of a slot's hash table, stored compactly so that it stays in the CPU cache.

use std::sync::atomic::{AtomicU64, Ordering};

use hashbrown::HashTable;
use rumour_crdt::DigestKey;

use super::record::Record;

/// The address and size of a slot's table. `hashbrown` stores the buckets in reverse order, followed by one
/// control byte per bucket.
///
/// Read without the shard's lock, so it may be stale. That only causes the wrong cache lines to be
/// prefetched.
#[derive(Debug, Default)]
pub(in crate::replica::store) struct TablePlace(AtomicU64);

impl TablePlace {
    /// Number of low bits that hold the base-2 logarithm of the bucket count. The other bits hold the address
    /// of the control bytes.
    const SIZE_BITS: u32 = 6;

    pub(in crate::replica::store) fn get(&self) -> (usize, usize) {
        let packed = self.0.load(Ordering::Relaxed);
        (1 << (packed % (1 << Self::SIZE_BITS)), (packed >> Self::SIZE_BITS) as usize)
    }

    /// Updates the location if the table was resized, which moves it.
    pub(in crate::replica::store) fn follow(&self, records: &HashTable<Record>, digest_key: &DigestKey) {
        if self.get().0 != records.num_buckets() {
            self.set(records, digest_key);
        }
    }

    /// Updates the location.
    pub(in crate::replica::store) fn set(&self, records: &HashTable<Record>, digest_key: &DigestKey) {
        let buckets = records.num_buckets();
        let mut control = 0;
        if let Some(record) = records.iter().next() {
            let is_it = |other: &Record| std::ptr::eq(other, record);
            if let Some(bucket) = records.find_bucket_index(digest_key.key_hash(record.key()), is_it) {
                control = std::ptr::from_ref(record).addr() + (bucket + 1) * size_of::<Record>();
            }
        }
        let packed = (control as u64) << Self::SIZE_BITS | u64::from(buckets.ilog2());
        self.0.store(packed, Ordering::Relaxed);
    }
}
