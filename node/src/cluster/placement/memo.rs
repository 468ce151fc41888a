//! A process-wide cache of placement tables.
//!
//! A table is a pure function of its members, and is slow to compute. Nodes that share a process, as in
//! application tests and the simulator, need the same tables. The table of one configuration is also needed
//! again as the former table of the next.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use xxhash_rust::xxh3::Xxh3;

use super::{Assignment, Share, Table};

/// The maximum number of cached tables.
const TABLES_LIMIT: usize = 16;

static TABLES: Memo<u128, Assignment> = Memo::new(TABLES_LIMIT);

/// The latest results of a pure function.
pub(super) struct Memo<K, V> {
    results: Mutex<VecDeque<(K, Arc<V>)>>,
    limit: usize,
}

impl<K: PartialEq, V> Memo<K, V> {
    pub(super) const fn new(limit: usize) -> Self {
        Self { results: Mutex::new(VecDeque::new()), limit }
    }

    pub(super) fn get_or_compute(&self, key: K, compute: impl FnOnce() -> V) -> Arc<V> {
        let known = |results: &VecDeque<(K, Arc<V>)>| {
            results.iter().find(|(other, _)| *other == key).map(|(_, result)| result.clone())
        };
        if let Some(result) = known(&self.results.lock()) {
            return result;
        }
        // Compute without holding the lock, because other threads may need a different result meanwhile.
        let result = Arc::new(compute());
        let mut results = self.results.lock();
        if known(&results).is_none() {
            results.push_back((key, result.clone()));
        }
        if results.len() > self.limit {
            results.pop_front();
        }
        result
    }
}

/// Returns the table for `members` with `per_slot` owners per slot.
pub(super) fn table(members: &[Share], per_slot: usize) -> Arc<Assignment> {
    TABLES.get_or_compute(key(members, per_slot), || Table::among(members, per_slot).assignment)
}

/// Returns a hash of all the inputs to placement.
fn key(members: &[Share], per_slot: usize) -> u128 {
    let mut hash = Xxh3::new();
    hash.update(&per_slot.to_le_bytes());
    for Share { node, weight, zone, .. } in members {
        for text in [node.as_str(), zone] {
            hash.update(&text.len().to_le_bytes());
            hash.update(text.as_bytes());
        }
        hash.update(&weight.get().to_le_bytes());
    }
    hash.digest128()
}
