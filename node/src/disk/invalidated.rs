//! What was invalidated since the start. No sweep reaches what lies on disk, so it is tested when it is read, however late.

use std::collections::BTreeSet;

use rumour_crdt::{Hlc, Stamp};

use super::record::Record;
use crate::invalidations::{Hidden, Invalidation, Invalidations, Scope};

/// What prefixes and patterns may weigh together. Each read is tested against each pattern, so these weigh more than their bytes.
const WEIGHT_LIMIT: usize = 16 << 20;
const PREFIX_WEIGHT: usize = 256;
const PATTERN_WEIGHT: usize = 64 << 10;

#[derive(Default)]
pub(super) struct Invalidated {
    /// Rises when there are too many to keep in mind: all that was written before counts as lost.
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
        // That lets it put old tags together.
        self.table.swept(self.table.last(), Hlc::ZERO);
        if self.weight > WEIGHT_LIMIT {
            tracing::warn!(
                "so many prefixes and patterns were invalidated that what lies on disk is given up"
            );
            *self = Self { generation: self.generation + 1, ..Self::default() };
        }
    }

    /// The latest invalidation of a key by prefix or pattern.
    pub(super) fn of_key(&self, key: &[u8]) -> Stamp {
        self.table.floor(key)
    }

    /// Why a record is hidden for certain.
    pub(super) fn hides(&self, Record { key, entry, outlived }: &Record) -> Option<Hidden> {
        self.table.hides(key, entry.stamp().max(*outlived), entry.tags())
    }

    /// Whether it may be, also by tags that are not told apart any more.
    pub(super) fn may_hide(&self, Record { key, entry, outlived }: &Record) -> bool {
        self.table.hides_incoming(key, entry.stamp().max(*outlived), entry.tags()).is_some()
    }
}
