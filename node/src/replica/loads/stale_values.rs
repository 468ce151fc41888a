//! Values that have expired or were softly invalidated. They may be served while a replacement is loading or
//! while the source is failing.
//!
//! Pure state, without a clock. Code that changes a key must report the change here.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use bytes::Bytes;
use rumour_crdt::{Stamp, Tags};

use crate::base::lock_order::{Mutex, rank};

/// The memory budget for stale values if the node has no memory limit.
const BYTES_LIMIT: u64 = 64 * 1024 * 1024;
/// With a memory limit, the budget is the limit divided by this number, on top of the limit.
const SHARE: u64 = 16;
/// Maximum number of values examined per lock acquisition.
pub(crate) const SWEEP_BATCH: usize = 1_000;
/// Approximate memory overhead of one stale value, in addition to its key and value.
const OVERHEAD_BYTES: usize = 200;

/// A stale value and the metadata that decides whether it may still be served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StaleValue {
    pub(crate) value: Bytes,
    /// The stamp of the value.
    pub(crate) stamp: Stamp,
    pub(crate) tags: Tags,
    /// The key's latest write before the value became stale.
    pub(crate) written: Stamp,
    /// The key's latest known stamp once the value was stale: that of the write or of the invalidation.
    pub(crate) newest: Stamp,
    /// The time until which the value may be served, in milliseconds since the Unix epoch.
    pub(crate) until_ms: u64,
}

/// The stale values of one node.
pub(crate) struct StaleValues {
    table: Mutex<Table, rank::StaleValues>,
    /// Whether the table may be non-empty. Lets callers skip the lock.
    has_any: AtomicBool,
    bytes_limit: u64,
}

#[derive(Default)]
struct Table {
    values: BTreeMap<Bytes, (u64, StaleValue)>,
    /// The keys, in the order in which their values became stale.
    in_order: BTreeMap<u64, Bytes>,
    last: u64,
    bytes: u64,
}

impl Table {
    fn remove(&mut self, key: &[u8]) {
        if let Some((key, (number, stale))) = self.values.remove_entry(key) {
            self.in_order.remove(&number);
            self.bytes -= bytes_of(&key, &stale);
        }
    }
}

fn bytes_of(key: &[u8], stale: &StaleValue) -> u64 {
    (key.len() + stale.value.len() + OVERHEAD_BYTES) as u64
}

impl StaleValues {
    /// Creates the table for a node with the memory limit `max_memory`.
    pub(crate) fn new(max_memory: Option<u64>) -> Self {
        let bytes_limit = max_memory.map_or(BYTES_LIMIT, |bytes| bytes / SHARE);
        Self { table: Mutex::default(), has_any: AtomicBool::new(false), bytes_limit }
    }

    /// Stores a value that has become stale, dropping the oldest values if the budget is exceeded.
    pub(crate) fn keep(&self, key: &[u8], stale: StaleValue) {
        let bytes = bytes_of(key, &stale);
        if bytes > self.bytes_limit {
            return;
        }
        let mut table = self.table.lock();
        table.remove(key);
        while table.bytes + bytes > self.bytes_limit
            && let Some((_, oldest)) = table.in_order.first_key_value()
        {
            let oldest = oldest.clone();
            table.remove(&oldest);
        }
        table.last += 1;
        table.bytes += bytes;
        let number = table.last;
        let key = Bytes::copy_from_slice(key);
        table.in_order.insert(number, key.clone());
        table.values.insert(key, (number, stale));
        self.has_any.store(true, SeqCst);
    }

    /// Returns the stale value of a key, if it may still be served.
    pub(crate) fn get(&self, key: &[u8], now_ms: u64) -> Option<StaleValue> {
        if !self.has_any.load(SeqCst) {
            return None;
        }
        let table = self.table.lock();
        let (_, stale) = table.values.get(key)?;
        (now_ms < stale.until_ms).then(|| stale.clone())
    }

    /// Reports that `newest` is the latest write to a key, and drops a stale value that this write
    /// supersedes.
    pub(crate) fn changed(&self, key: &[u8], newest: Stamp) {
        if self.has_any.load(SeqCst) {
            let mut table = self.table.lock();
            if table
                .values
                .get(key)
                .is_some_and(|(_, stale)| stale.written < newest && stale.newest != newest)
            {
                table.remove(key);
            }
        }
    }

    /// Drops a bounded number of values whose stale period is over.
    pub(crate) fn drop_expired(&self, now_ms: u64) {
        if !self.has_any.load(SeqCst) {
            return;
        }
        let mut table = self.table.lock();
        for _ in 0..SWEEP_BATCH {
            let Some((_, oldest)) = table.in_order.first_key_value() else { break };
            let oldest = oldest.clone();
            if table.values.get(&oldest).is_some_and(|(_, stale)| now_ms < stale.until_ms) {
                break;
            }
            table.remove(&oldest);
        }
        self.has_any.store(!table.values.is_empty(), SeqCst);
    }

    /// Examines a batch of keys starting at `from` and drops the values that `keep` rejects. Returns the key
    /// to continue from, or `None` at the end.
    pub(crate) fn sweep(&self, from: &Bytes, keep: impl Fn(&[u8], &StaleValue) -> bool) -> Option<Bytes> {
        if !self.has_any.load(SeqCst) {
            return None;
        }
        let mut table = self.table.lock();
        let mut looked = table.values.range(from.clone()..).take(SWEEP_BATCH + 1);
        let gone: Vec<Bytes> = looked
            .by_ref()
            .take(SWEEP_BATCH)
            .filter(|(key, (_, stale))| !keep(key, stale))
            .map(|(key, _)| key.clone())
            .collect();
        let next = looked.next().map(|(key, _)| key.clone());
        gone.iter().for_each(|key| table.remove(key));
        next
    }

    /// Drops the values of all keys that `keep` rejects.
    pub(crate) fn retain(&self, keep: impl Fn(&[u8]) -> bool) {
        let mut from = Bytes::new();
        while let Some(next) = self.sweep(&from, |key, _| keep(key)) {
            from = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use rumour_crdt::{ActorId, Hlc};

    use super::*;

    fn stamp(ms: u64) -> Stamp {
        Stamp { time: Hlc::from_parts(ms, 0), actor: ActorId::new(1), seq: ms }
    }

    fn stale(ms: u64, bytes: usize) -> StaleValue {
        let (value, until_ms) = (vec![b'v'; bytes].into(), ms + 100);
        let (tags, stamp) = (Tags::default(), stamp(ms));
        StaleValue { value, stamp, tags, written: stamp, newest: stamp, until_ms }
    }

    #[test]
    fn stale_value_is_served_until_deadline_or_later_write() {
        let values = StaleValues::new(None);
        values.keep(b"k", stale(10, 1));
        let is_there = |now_ms| values.get(b"k", now_ms).is_some();
        assert!(is_there(109) && !is_there(110));
        values.changed(b"k", stamp(10));
        assert!(is_there(20), "it is known already");
        values.changed(b"k", stamp(11));
        assert!(!is_there(20));
        values.keep(b"k", stale(20, 1));
        assert_eq!(values.sweep(&Bytes::new(), |_, stale| stale.stamp != stamp(20)), None);
        assert!(!is_there(20));
        values.keep(b"k", stale(30, 1));
        values.drop_expired(129);
        assert!(is_there(129));
        values.drop_expired(130);
        assert!(!values.has_any.load(SeqCst));
        // A delete stamped between the value and its soft invalidation must drop the value.
        values.keep(b"k", StaleValue { newest: stamp(60), ..stale(50, 1) });
        values.changed(b"k", stamp(60));
        assert!(is_there(60));
        values.changed(b"k", stamp(55));
        assert!(!is_there(60));
    }

    #[test]
    fn oldest_values_are_dropped_over_the_budget() {
        let values = StaleValues::new(Some(SHARE * 10_000));
        for n in 0..100u64 {
            values.keep(&n.to_le_bytes(), stale(10, 800));
            values.keep(b"again", stale(10, 1));
        }
        values.keep(b"huge", stale(10, 10_000));
        let table = values.table.lock();
        assert!((8..=10).contains(&table.values.len()) && table.bytes <= 10_000, "{}", table.bytes);
        assert_eq!(table.in_order.len(), table.values.len());
        assert!(
            table.values.contains_key(&99u64.to_le_bytes()[..]) && !table.values.contains_key(&b"huge"[..])
        );
    }
}
