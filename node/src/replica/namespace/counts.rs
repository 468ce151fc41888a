//! Per-namespace statistics.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use crossbeam_utils::CachePadded;
use serde::{Deserialize, Serialize};

/// The number of counter stripes. Threads are assigned to stripes round-robin, to reduce contention between
/// cores.
const STRIPES: usize = 4;

/// The kinds of events that are counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Counted {
    Hit,
    Miss,
    Write,
    Eviction,
    Undecodable,
    Load,
    LoadError,
    Stale,
    Encoded,
    EncodedBytes,
    StoredBytes,
    Unencodable,
    Migrated,
    TooNew,
}

const KINDS: usize = Counted::TooNew as usize + 1;

/// The counts of one namespace.
#[derive(Debug, Default)]
pub(crate) struct NamespaceCounts([CachePadded<[AtomicU64; KINDS]>; STRIPES]);

/// The statistics of one namespace on one node since the node started. Returned by
/// [`Cache::namespace`](crate::Cache::namespace).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NamespaceStats {
    /// The number of key lookups on this node, including misses.
    pub lookups: u64,
    /// The number of lookups that found a value.
    pub hits: u64,
    /// The number of lookups that found no value.
    pub misses: u64,
    /// The number of writes made on this node. Writes replicated from other nodes are not included.
    pub writes: u64,
    /// The number of keys that this node evicted to stay within its memory limit.
    pub evictions: u64,
    /// The number of values that a [typed](crate::Cache::typed) cache could not decode. They count as misses.
    pub undecodable: u64,
    /// The number of loads that this node ran for [`get_with`](crate::Cache::get_with).
    pub loads: u64,
    /// The number of loads that failed or timed out.
    pub load_errors: u64,
    /// The number of reads that returned a [stale value](crate::NamespaceSettings::stale_for) because a load
    /// was running or had failed.
    pub stale: u64,
    /// The number of values that a typed cache has encoded.
    pub encoded: u64,
    /// The size of those values before compression.
    pub encoded_bytes: u64,
    /// The size of those values after compression.
    pub stored_bytes: u64,
    /// The number of values that a typed cache could not encode, or that were loaded but too large to store.
    pub unencodable: u64,
    /// The number of values that a typed cache has read from an older schema version.
    pub migrated: u64,
    /// The number of values that a typed cache has skipped because their schema version is newer. They count as
    /// misses, unless the cache has loaded a value of its own version.
    pub too_new: u64,
}

impl NamespaceStats {
    /// Returns how many times smaller compression has made the values of typed caches, or 1 if there were none.
    ///
    /// ```
    /// assert_eq!(rumour::status::NamespaceStats::default().compression_ratio(), 1.0);
    /// ```
    #[must_use]
    pub fn compression_ratio(&self) -> f64 {
        if self.stored_bytes == 0 { 1.0 } else { self.encoded_bytes as f64 / self.stored_bytes as f64 }
    }

    /// Adds the counts of `other`.
    pub(super) fn add(&mut self, other: Self) {
        let Self {
            lookups,
            hits,
            misses,
            writes,
            evictions,
            undecodable,
            loads,
            load_errors,
            stale,
            encoded,
            encoded_bytes,
            stored_bytes,
            unencodable,
            migrated,
            too_new,
        } = other;
        self.lookups += lookups;
        self.hits += hits;
        self.misses += misses;
        self.writes += writes;
        self.evictions += evictions;
        self.undecodable += undecodable;
        self.loads += loads;
        self.load_errors += load_errors;
        self.stale += stale;
        self.encoded += encoded;
        self.encoded_bytes += encoded_bytes;
        self.stored_bytes += stored_bytes;
        self.unencodable += unencodable;
        self.migrated += migrated;
        self.too_new += too_new;
    }
}

impl NamespaceCounts {
    #[inline]
    pub(super) fn count(&self, what: Counted) {
        self.add(what, 1);
    }

    #[inline]
    pub(super) fn add(&self, what: Counted, amount: u64) {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static STRIPE: usize = NEXT.fetch_add(1, Relaxed) % STRIPES;
        }
        self.0[STRIPE.with(|stripe| *stripe)][what as usize].fetch_add(amount, Relaxed);
    }

    pub(super) fn read(&self) -> NamespaceStats {
        let sum = |what: Counted| self.0.iter().map(|counts| counts[what as usize].load(Relaxed)).sum();
        let hits: u64 = sum(Counted::Hit);
        let misses: u64 = sum(Counted::Miss);
        NamespaceStats {
            lookups: hits + misses,
            hits,
            misses,
            writes: sum(Counted::Write),
            evictions: sum(Counted::Eviction),
            undecodable: sum(Counted::Undecodable),
            loads: sum(Counted::Load),
            load_errors: sum(Counted::LoadError),
            stale: sum(Counted::Stale),
            encoded: sum(Counted::Encoded),
            encoded_bytes: sum(Counted::EncodedBytes),
            stored_bytes: sum(Counted::StoredBytes),
            unencodable: sum(Counted::Unencodable),
            migrated: sum(Counted::Migrated),
            too_new: sum(Counted::TooNew),
        }
    }
}
