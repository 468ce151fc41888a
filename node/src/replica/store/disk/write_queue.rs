//! The queue of evicted entries that wait to be written, and its admission policy. Does no I/O.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::record::DiskRecord;

const BYTES_LIMIT: usize = 64 << 20;
/// The queue size above which writers wait for the disk.
const BACKPRESSURE_BYTES: usize = 8 << 20;
/// The time without a completed write after which writers stop waiting for the disk.
const STALL: Duration = Duration::from_secs(1);
const BATCH_BYTES: usize = 1 << 20;
const RECORD_BYTES_LIMIT: usize = 9 << 20;
/// The number of seconds of unused write budget that can accumulate.
const BURST_S: f64 = 60.0;

pub(super) struct WriteQueue {
    records: BTreeMap<u64, Arc<DiskRecord>>,
    in_order: VecDeque<u64>,
    bytes: usize,
    /// When a batch last completed, or when the queue was last empty.
    moved: Instant,
    rate: f64,
    /// The number of bytes that may be written, as of `budget_at`.
    budget: f64,
    budget_at: Instant,
}

impl WriteQueue {
    pub(super) fn new(bytes_a_second: u64, now: Instant) -> Self {
        let rate = bytes_a_second as f64;
        Self {
            records: BTreeMap::new(),
            in_order: VecDeque::new(),
            bytes: 0,
            moved: now,
            rate,
            budget: rate * BURST_S,
            budget_at: now,
        }
    }

    /// Queues a record, and returns whether it was accepted. The second half of the budget is reserved for
    /// keys that were used.
    pub(super) fn push(&mut self, number: u64, record: DiskRecord, was_used: bool, now: Instant) -> bool {
        if self.records.contains_key(&number) {
            return true;
        }
        let bytes = record.memory_bytes();
        let burst = self.rate * BURST_S;
        self.budget =
            burst.min(self.budget + self.rate * now.saturating_duration_since(self.budget_at).as_secs_f64());
        self.budget_at = now;
        let reserve = if was_used { 0.0 } else { burst / 2.0 };
        if bytes > RECORD_BYTES_LIMIT
            || self.bytes + bytes > BYTES_LIMIT
            || self.budget - (bytes as f64) < reserve
        {
            return false;
        }
        if self.records.is_empty() {
            self.moved = now;
        }
        self.budget -= bytes as f64;
        self.bytes += bytes;
        self.records.insert(number, Arc::new(record));
        self.in_order.push_back(number);
        true
    }

    pub(super) fn get(&self, number: u64) -> Option<Arc<DiskRecord>> {
        self.records.get(&number).cloned()
    }

    /// Returns the next records to write. They stay readable in the queue until they are [done](Self::done).
    pub(super) fn batch(&self) -> Vec<(u64, Arc<DiskRecord>)> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        for (number, record) in self.in_order.iter().filter_map(|number| Some((*number, self.get(*number)?)))
        {
            bytes += record.memory_bytes();
            if bytes > BATCH_BYTES && !batch.is_empty() {
                break;
            }
            batch.push((number, record));
        }
        batch
    }

    pub(super) fn done(&mut self, records: usize, now: Instant) {
        for number in self.in_order.drain(..records) {
            self.bytes -= self.records.remove(&number).map_or(0, |record| record.memory_bytes());
        }
        self.moved = now;
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_behind(&self, now: Instant) -> bool {
        self.bytes > BACKPRESSURE_BYTES && now < self.moved + STALL
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rumour_crdt::{ActorId, Entry, Minter, Stamp};

    use super::*;

    fn megabyte() -> DiskRecord {
        let entry =
            Entry::value(vec![0; 999_000].into(), None, Minter::new(ActorId::new(1)).mint(1, None), None);
        DiskRecord { key: Bytes::new(), entry, outlived: Stamp::ZERO }
    }

    #[test]
    fn writes_are_rate_limited_and_used_keys_have_priority() {
        let now = Instant::now();
        let mut queue = WriteQueue::new(100_000, now);
        let mut taken = |from, was_used, now| {
            (from..from + 10).filter(|number| queue.push(*number, megabyte(), was_used, now)).count()
        };
        assert_eq!([taken(0, false, now), taken(10, true, now)], [3, 3]);
        let later = now + Duration::from_secs(20);
        assert_eq!([taken(20, false, later), taken(30, true, later)], [0, 2]);
    }

    #[test]
    fn stalled_disk_uses_bounded_memory_and_blocks_no_writer() {
        let now = Instant::now();
        let mut queue = WriteQueue::new(u64::MAX, now);
        assert_eq!((0..100).filter(|number| queue.push(*number, megabyte(), true, now)).count(), 67);
        assert!(queue.is_behind(now) && !queue.is_behind(now + STALL));
    }
}
