//! The keys that are used most, for a peer that has just started and knows nothing of their use.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;

use super::shares::{rank, weight};
use super::{SLOTS_PER_SHARD, Store};
use crate::cluster::slot::SLOTS;

/// What their names may take in a reply.
const NAME_BYTES_LIMIT: usize = 1024 * 1024;
/// Counted for each name, so that short ones are bounded in number.
const NAME_OVERHEAD_BYTES: usize = 16;

/// The hottest of the keys that were looked at, as far as their values fit into some memory.
pub(crate) struct HotKeys {
    /// Rank, key and weight, with the coldest on top.
    heap: BinaryHeap<Reverse<(u64, Bytes, u64)>>,
    bytes: u64,
    bytes_limit: u64,
    name_bytes: usize,
    /// The highest rank that had no room.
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

    /// The hottest first.
    pub(crate) fn into_keys(self) -> Vec<Bytes> {
        self.heap.into_sorted_vec().into_iter().map(|Reverse((_, key, _))| key).collect()
    }
}

impl Store {
    /// Looks at the values of the next slot that holds any. Gives where to go on; `None` at the end.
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
    fn the_hottest_keys_are_kept_as_far_as_they_fit() {
        let mut hot = HotKeys::new(30);
        for (key, rank, weight) in [("b", 5, 10), ("cold", 1, 10), ("huge", 9, 31), ("a", 7, 15), ("c", 3, 5)]
        {
            hot.offer(key.as_bytes(), rank, weight);
        }
        assert_eq!(hot.into_keys(), ["a", "b", "c"]);
    }

    #[test]
    fn their_names_fit_into_a_reply() {
        let mut hot = HotKeys::new(u64::MAX);
        (0..100).for_each(|rank| hot.offer(&[rank; 60_000], rank.into(), 1));
        assert_eq!(Vec::from_iter(hot.into_keys().iter().map(|key| key[0])), Vec::from_iter((83..100).rev()));
    }
}
