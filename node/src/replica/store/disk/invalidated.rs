//! The invalidations since the node started. Sweeps do not reach records on disk, so each record is checked
//! when it is read, however much later that is.

use std::collections::BTreeSet;

use rumour_crdt::{Hlc, Stamp};

use super::record::DiskRecord;
use crate::replica::store::invalidations::{Hidden, Invalidation, Invalidations, Scope};

/// The maximum total weight of prefixes and patterns. Every read is tested against every pattern, so patterns
/// weigh far more than their bytes.
const WEIGHT_LIMIT: usize = 16 << 20;
const PREFIX_WEIGHT: usize = 256;
const PATTERN_WEIGHT: usize = 64 << 10;

#[derive(Default)]
pub(super) struct Invalidated {
    /// Incremented when `WEIGHT_LIMIT` is exceeded. All records written before then count as lost.
    pub(super) generation: u64,
    table: Invalidations,
    by_key: BTreeSet<Scope>,
    weight: usize,
}

impl Invalidated {
    pub(super) fn note(&mut self, invalidations: &[Invalidation]) {
        for Invalidation { scope, .. } in invalidations {
            let weight = match scope {
                Scope::Tag(_) => continue,
                Scope::Prefix(prefix) => PREFIX_WEIGHT + prefix.len(),
                Scope::Pattern(pattern) => PATTERN_WEIGHT + pattern.len(),
            };
            if self.by_key.insert(scope.clone()) {
                self.weight += weight;
            }
        }
        self.table.note(invalidations.iter().cloned(), Hlc::ZERO);
        // Marking the table as swept lets it merge old tags.
        self.table.swept(self.table.last(), Hlc::ZERO);
        if self.weight > WEIGHT_LIMIT {
            tracing::warn!(
                "discarding the contents of the disk tier: too many prefixes and patterns were invalidated"
            );
            *self = Self { generation: self.generation + 1, ..Self::default() };
        }
    }

    /// Returns the stamp of the latest prefix or pattern invalidation that matches `key`.
    pub(super) fn of_key(&self, key: &[u8]) -> Stamp {
        self.table.floor(key)
    }

    /// Returns the reason why a record is certainly hidden, if there is one.
    pub(super) fn hides(&self, DiskRecord { key, entry, outlived }: &DiskRecord) -> Option<Hidden> {
        self.table.hides(key, entry.stamp().max(*outlived), entry.tags())
    }

    /// Returns whether a record may be hidden, including by old tags that have been merged and can no longer
    /// be distinguished.
    pub(super) fn may_hide(&self, DiskRecord { key, entry, outlived }: &DiskRecord) -> bool {
        self.table.hides_incoming(key, entry.stamp().max(*outlived), entry.tags()).is_some()
    }
}
