//! Looks up the prefixes and patterns that cover a key.

use std::collections::BTreeMap;

use bytes::Bytes;
use rumour_crdt::{Hlc, Stamp};

use super::scope::{Scope, pattern_covers};
use crate::base::database::{JOURNAL, RESERVED, database_of};

/// Invalidations by prefix and pattern.
#[derive(Default)]
pub(super) struct ByKey {
    pub(super) prefixes: BTreeMap<Bytes, Noted>,
    pub(super) patterns: BTreeMap<Bytes, Noted>,
    /// The number of prefixes of each length.
    lengths: BTreeMap<usize, usize>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Noted {
    pub(super) stamp: Stamp,
    pub(super) hard: Stamp,
    /// The invalidation's position in the order of arrival.
    pub(super) number: u64,
    /// This node's clock when the invalidation was recorded.
    pub(super) at: Hlc,
}

impl ByKey {
    pub(super) fn is_empty(&self) -> bool {
        self.prefixes.is_empty() && self.patterns.is_empty()
    }

    pub(super) fn get(&self, scope: &Scope) -> Option<Noted> {
        match scope {
            Scope::Tag(_) => None,
            Scope::Prefix(prefix) => self.prefixes.get(prefix).copied(),
            Scope::Pattern(pattern) => self.patterns.get(pattern).copied(),
        }
    }

    /// Returns the stamp of the latest invalidation that covers `key`. `stamp` selects which of an
    /// invalidation's two stamps to use.
    pub(super) fn latest(&self, key: &[u8], stamp: fn(&Noted) -> Stamp) -> Stamp {
        let database = database_of(key);
        if database == JOURNAL {
            return Stamp::ZERO;
        }
        // A prefix shorter than `RESERVED` applies only to keys of database 0.
        let least = if database == 0 { 0 } else { RESERVED.len() };
        let lengths = self.lengths.keys().filter(|length| (least..=key.len()).contains(length));
        let prefixes = lengths.filter_map(|length| self.prefixes.get(&key[..*length]));
        let patterns = self.patterns.iter().filter(|(pattern, _)| pattern_covers(pattern, key));
        prefixes.chain(patterns.map(|(_, noted)| noted)).map(stamp).max().unwrap_or(Stamp::ZERO)
    }

    pub(super) fn insert_prefix(&mut self, prefix: Bytes, noted: Noted) {
        let bytes = prefix.len();
        if self.prefixes.insert(prefix, noted).is_none() {
            *self.lengths.entry(bytes).or_default() += 1;
        }
    }

    pub(super) fn remove_prefix(&mut self, prefix: &[u8]) -> Option<Noted> {
        let noted = self.prefixes.remove(prefix)?;
        let of_length = self.lengths.entry(prefix.len()).or_default();
        *of_length -= 1;
        if *of_length == 0 {
            self.lengths.remove(&prefix.len());
        }
        Some(noted)
    }

    pub(super) fn remove_prefixes(&mut self, goes: &dyn Fn(Stamp) -> bool) -> Vec<Noted> {
        let going = self.prefixes.iter().filter(|(_, noted)| goes(noted.stamp));
        let going = Vec::from_iter(going.map(|(prefix, _)| prefix.clone()));
        going.iter().filter_map(|prefix| self.remove_prefix(prefix)).collect()
    }

    /// Records a prefix or pattern invalidation, keeping the highest stamp.
    pub(super) fn raise(&mut self, scope: Scope, noted: Noted) {
        let highest = |before: Option<&Noted>| Noted {
            stamp: before.map_or(noted.stamp, |before| before.stamp.max(noted.stamp)),
            ..noted
        };
        match scope {
            Scope::Tag(_) => {}
            Scope::Prefix(prefix) => {
                let highest = highest(self.prefixes.get(&prefix));
                self.insert_prefix(prefix, highest);
            }
            Scope::Pattern(pattern) => {
                let highest = highest(self.patterns.get(&pattern));
                self.patterns.insert(pattern, highest);
            }
        }
    }

    /// Drops the invalidations that were recorded before `agreed`.
    pub(super) fn forget(&mut self, agreed: Hlc) {
        self.patterns.retain(|_, noted| noted.at >= agreed);
        let over = self.prefixes.iter().filter(|(_, noted)| noted.at < agreed);
        for prefix in over.map(|(prefix, _)| prefix.clone()).collect::<Vec<_>>() {
            self.remove_prefix(&prefix);
        }
    }
}
