//! Finds the most used keys, for a peer that has just started and has no access statistics.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;

use super::shares::{rank, weight};
use crate::cluster::slot::SLOTS;
use crate::replica::store::{SLOTS_PER_SHARD, Store};

/// Maximum total size of the key names in a reply.
const NAME_BYTES_LIMIT: usize = 1024 * 1024;
/// Added to the size of each name, to bound the number of short names.
const NAME_OVERHEAD_BYTES: usize = 16;

/// The hottest keys seen so far whose entries fit into a memory limit.
pub(crate) struct HotKeys {
    /// Rank, key and weight, with the coldest on top.
    heap: BinaryHeap<Reverse<(u64, Bytes, u64)>>,
    bytes: u64,
    bytes_limit: u64,
    name_bytes: usize,
    /// The highest rank that was dropped for lack of room.
    too_cold: Option<u64>,
}

impl HotKeys {
    pub(crate) fn new(bytes_limit: u64) -> Self {
        Self { heap: BinaryHeap::new(), bytes: 0, bytes_limit, name_bytes: 0, too_cold: None }
    }

    fn offer(&mut self, key: &[u8], rank: u64, weight: u64) {
        if Some(rank) <= self.too_cold || weight > self.bytes_limit {
            return;
        }
        self.heap.push(Reverse((rank, Bytes::copy_from_slice(key), weight)));
        self.bytes += weight;
        self.name_bytes += key.len() + NAME_OVERHEAD_BYTES;
        while (self.bytes > self.bytes_limit || self.name_bytes > NAME_BYTES_LIMIT)
            && let Some(Reverse((rank, key, weight))) = self.heap.pop()
        {
            self.bytes -= weight;
            self.name_bytes -= key.len() + NAME_OVERHEAD_BYTES;
            self.too_cold = Some(rank);
        }
    }

    /// Returns the keys, hottest first.
    pub(crate) fn into_keys(self) -> Vec<Bytes> {
        self.heap.into_sorted_vec().into_iter().map(|Reverse((_, key, _))| key).collect()
    }
}

impl Store {
    /// Offers the live keys of the next occupied slot to `hot`. Returns the slot to continue with, or `None`
    /// at the end.
    pub(crate) fn find_hot(&self, from: usize, hot: &mut HotKeys, now_ms: u64) -> Option<usize> {
        let slot = self.next_occupied(from..SLOTS)?;
        let shard = self.shard(slot);
        for record in shard.slot(slot % SLOTS_PER_SHARD).records().filter(|record| record.is_live()) {
            hot.offer(record.key(), rank(&shard, record, now_ms), weight(record));
        }
        Some(slot + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hottest_keys_are_kept_within_size_limit() {
        let mut hot = HotKeys::new(30);
        for (key, rank, weight) in [("b", 5, 10), ("cold", 1, 10), ("huge", 9, 31), ("a", 7, 15), ("c", 3, 5)]
        {
            hot.offer(key.as_bytes(), rank, weight);
        }
        assert_eq!(hot.into_keys(), ["a", "b", "c"]);
    }

    #[test]
    fn key_names_fit_into_a_reply() {
        let mut hot = HotKeys::new(u64::MAX);
        (0..100).for_each(|rank| hot.offer(&[rank; 60_000], rank.into(), 1));
        assert_eq!(Vec::from_iter(hot.into_keys().iter().map(|key| key[0])), Vec::from_iter((83..100).rev()));
    }
}
