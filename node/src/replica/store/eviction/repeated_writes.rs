//! Finds the counters and collections that this owner has evicted, and that clients keep writing at other nodes.
//!
//! Writes send no hints, and a delta cannot restore its key. Without a recall, the writer could keep the only copy.

use hashbrown::HashTable;

/// All counts restart after this time. A key is recalled once per period, which bounds the cost of one that does not fit.
const PERIOD_MS: u64 = 10_000;
/// Writes that are closer together count as one, so that a pipeline does not make a cold key look used.
const BURST_MS: u64 = 100;
const WRITES_TO_RECALL: u8 = 3;
/// Maximum number of keys that are counted in a period. The most written keys tend to come first.
const KEYS_LIMIT: usize = 3_500;

/// Counts the discarded deltas of each key in the current period.
#[derive(Debug, Default)]
pub(super) struct RepeatedWrites {
    began_ms: u64,
    keys: HashTable<WrittenKey>,
}

#[derive(Debug)]
struct WrittenKey {
    hash: u64,
    counted_ms: u64,
    writes: u8,
    is_queued: bool,
}

impl RepeatedWrites {
    /// Counts a write. If the key is in use, calls `queue_recall`, which returns whether the queue had room.
    pub(super) fn handle_write(&mut self, hash: u64, now_ms: u64, queue_recall: impl FnOnce() -> bool) {
        if now_ms.abs_diff(self.began_ms) >= PERIOD_MS {
            self.began_ms = now_ms;
            self.keys.clear();
        }
        if let Some(key) = self.keys.find_mut(hash, |key| key.hash == hash) {
            if now_ms >= key.counted_ms + BURST_MS {
                key.counted_ms = now_ms;
                key.writes = key.writes.saturating_add(1);
            }
            if key.writes >= WRITES_TO_RECALL && !key.is_queued {
                key.is_queued = queue_recall();
            }
        } else if self.keys.len() < KEYS_LIMIT {
            let key = WrittenKey { hash, counted_ms: now_ms, writes: 1, is_queued: false };
            self.keys.insert_unique(hash, key, |key| key.hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the times at which a key's writes ask for a recall, if the queue is full until `full_until_ms`.
    fn recalls(times_ms: impl Iterator<Item = u64>, full_until_ms: u64) -> Vec<u64> {
        let mut writes = RepeatedWrites::default();
        let mut asked = Vec::new();
        for now_ms in times_ms {
            writes.handle_write(1, now_ms, || {
                asked.push(now_ms);
                now_ms >= full_until_ms
            });
        }
        asked
    }

    #[test]
    fn key_in_use_is_queued_once_per_period() {
        assert_eq!(recalls((0..20_000).step_by(10), 0), [200, 10_200]);
        assert_eq!(recalls((0..10_000).step_by(1_000), 3_000), [2_000, 3_000]);
    }

    #[test]
    fn bursts_and_rare_writes_cause_no_recall() {
        assert!(recalls(0..150, 0).is_empty());
        assert!(recalls((0..60_000).step_by(6_000), 0).is_empty());
    }
}
