//! Decides whether state may be evicted.
//!
//! *State* is what clients cannot load again: lists, streams, and small values with an expiry that a conditional write
//! has created, which is how locks are made. It is often written once and never read, so every policy would evict it
//! first. All other keys are *cached values*.

use crate::replica::store::layout::record::Record;

/// Maximum length of a value that counts as state, in bytes.
pub(crate) const STATE_VALUE_BYTES_LIMIT: usize = 256;
/// State is kept while it takes at most one part in this many of a limit. Beyond that it competes with cached values,
/// because clients may also fill a cache with conditional writes.
const STATE_SHARE: usize = 4;

/// The keys among which victims are chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::replica::store) enum Victims {
    All,
    CachedValues,
}

impl Victims {
    /// Returns the keys that may go while state takes `state_bytes` of a limit.
    pub(super) fn under(bytes_limit: usize, state_bytes: usize) -> Self {
        // Without any state, samples need not look for it.
        if (1..=bytes_limit / STATE_SHARE).contains(&state_bytes) { Self::CachedValues } else { Self::All }
    }

    #[inline]
    pub(in crate::replica::store) fn include(self, record: &Record) -> bool {
        record.is_live() && (self == Self::All || !record.is_state())
    }
}
