//! The invalidations that a node keeps, by scope and in the order of their arrival.

use std::collections::{BTreeMap, VecDeque};

use rumour_crdt::{Hlc, Stamp, Tags};

use super::by_key::{ByKey, Noted};
use super::scope::{Invalidation, Scope};

/// The maximum number of tags that are kept individually. For older tags, only the latest invalidation per
/// [`bucket`] is kept.
pub(super) const TAGS_LIMIT: usize = 65_536;
const BUCKETS: u64 = 65_536;

pub(super) fn bucket(tag: u64) -> u64 {
    tag % BUCKETS
}

#[derive(Default)]
pub(super) struct Table {
    pub(super) tags: BTreeMap<u64, Noted>,
    pub(super) keys: ByKey,
    /// Retired prefix and pattern invalidations, with the time of their retirement. They hide nothing here
    /// any more, but other nodes may still apply them, so contributions to an unknown key must still start at
    /// their stamps.
    pub(super) floors: ByKey,
    /// The latest invalidations by tag, and by prefix or pattern, that were retired without some members.
    pub(super) owed: [VecDeque<Invalidation>; 2],
    /// The latest stamp per bucket, for tags that are no longer kept individually.
    pub(super) buckets: BTreeMap<u64, Stamp>,
    /// When a tag was last folded into a bucket.
    pub(super) folded_at: Hlc,
    /// All invalidations except folded and retired ones, in the order in which this node received them.
    pub(super) in_order: BTreeMap<u64, Scope>,
    pub(super) last: u64,
    /// The numbers of the last invalidation by tag, and of the last one by prefix or pattern.
    pub(super) last_by_tag: u64,
    pub(super) last_by_key: u64,
    /// See [`Backlog`](super::Backlog).
    pub(super) last_local: u64,
    pub(super) last_awaited: u64,
    /// The node holds nothing that the invalidations up to this number hide.
    pub(super) swept: u64,
    /// The store holds nothing that the tags up to this number hide. This runs ahead of `swept` during a pass.
    pub(super) tags_swept: u64,
}

impl Table {
    /// Returns whether an invalidated tag hides a value written at `written`. `stamp` selects which of an
    /// invalidation's two stamps to use.
    pub(super) fn hides_by_tag(&self, written: Stamp, tags: &Tags, stamp: fn(&Noted) -> Stamp) -> bool {
        tags.hide(written, |tag| self.tags.get(&tag).map_or(Stamp::ZERO, stamp))
    }

    pub(super) fn get(&self, scope: &Scope) -> Option<Noted> {
        match scope {
            Scope::Tag(tag) => self.tags.get(tag).copied(),
            Scope::Prefix(_) | Scope::Pattern(_) => self.keys.get(scope),
        }
    }

    pub(super) fn insert(&mut self, Invalidation { scope, stamp, hard }: Invalidation, at: Hlc) {
        self.last += 1;
        let noted = Noted { stamp, hard, number: self.last, at };
        self.in_order.insert(self.last, scope.clone());
        match scope {
            Scope::Tag(_) => self.last_by_tag = self.last,
            Scope::Prefix(_) | Scope::Pattern(_) => self.last_by_key = self.last,
        }
        let before = match scope {
            Scope::Tag(tag) => self.tags.insert(tag, noted),
            Scope::Pattern(pattern) => self.keys.patterns.insert(pattern, noted),
            Scope::Prefix(prefix) => {
                let before = self.keys.prefixes.get(&prefix).copied();
                self.keys.insert_prefix(prefix, noted);
                before
            }
        };
        before.iter().for_each(|before| _ = self.in_order.remove(&before.number));
    }

    /// Retires an invalidation that hides nothing here any more. It is kept aside if it is `owed` to some members.
    pub(super) fn retire(&mut self, scope: Scope, owed: bool, at: Hlc) {
        let noted = match &scope {
            Scope::Tag(tag) => self.tags.remove(tag),
            Scope::Prefix(prefix) => self.keys.remove_prefix(prefix),
            Scope::Pattern(pattern) => self.keys.patterns.remove(pattern),
        };
        if let Some(noted) = noted {
            if owed {
                let (list, limit) = match scope {
                    Scope::Tag(_) => (&mut self.owed[0], TAGS_LIMIT),
                    Scope::Prefix(_) | Scope::Pattern(_) => (&mut self.owed[1], super::PREFIXES_LIMIT),
                };
                list.drain(..(list.len() + 1).saturating_sub(limit));
                list.push_back(Invalidation { scope: scope.clone(), stamp: noted.stamp, hard: noted.hard });
            }
            self.floors.raise(scope, Noted { at, ..noted });
        }
    }

    /// Folds the oldest tags into buckets if there are more than `TAGS_LIMIT`.
    pub(super) fn fold(&mut self, now: Hlc) {
        let excess = self.tags.len().saturating_sub(TAGS_LIMIT);
        if excess == 0 {
            return;
        }
        // Fold only swept tags, because the others may still hide values that are stored here.
        let swept = self.in_order.iter().take_while(|(number, _)| **number <= self.swept);
        let tags = swept.filter_map(|(number, scope)| match scope {
            Scope::Tag(tag) => Some((*number, *tag)),
            Scope::Prefix(_) | Scope::Pattern(_) => None,
        });
        for (number, tag) in tags.take(excess).collect::<Vec<_>>() {
            self.in_order.remove(&number);
            let stamp = self.tags.remove(&tag).map_or(Stamp::ZERO, |noted| noted.stamp);
            self.fold_tag(tag, stamp, now);
        }
    }

    pub(super) fn fold_tag(&mut self, tag: u64, stamp: Stamp, now: Hlc) {
        let folded = self.buckets.entry(bucket(tag)).or_insert(Stamp::ZERO);
        *folded = (*folded).max(stamp);
        self.folded_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::database::{JOURNAL, database_prefix};

    fn stamp(time: u64) -> Stamp {
        Stamp { time: Hlc::from_bits(time), ..Stamp::ZERO }
    }

    /// Records an invalidation at the time of its stamp.
    fn insert(table: &mut Table, scope: &Scope, time: u64) {
        table.insert(Invalidation::new(scope.clone(), stamp(time)), Hlc::from_bits(time));
    }

    fn latest(scopes: &ByKey, key: &[u8]) -> u64 {
        scopes.latest(key, |noted| noted.stamp).time.bits()
    }

    #[test]
    fn prefix_covers_only_the_keys_of_its_database() {
        let mut table = Table::default();
        for (prefix, time) in [(Vec::new(), 1), (b"ab".to_vec(), 2), (database_prefix(1), 3)] {
            insert(&mut table, &Scope::Prefix(prefix.into()), time);
        }
        let keys =
            [b"a".to_vec(), b"ab".to_vec(), database_prefix(1), database_prefix(2), database_prefix(JOURNAL)];
        assert_eq!(keys.map(|key| latest(&table.keys, &key)), [1, 2, 3, 0, 0]);
    }

    #[test]
    fn retired_scope_stays_a_floor_until_all_nodes_have_passed_it() {
        for scope in [Scope::Prefix("a".into()), Scope::Pattern("a*".into())] {
            let mut table = Table::default();
            insert(&mut table, &Scope::Prefix("b".into()), 1);
            (2..=3).for_each(|time| insert(&mut table, &scope, time));
            assert_eq!((table.in_order.len(), table.last_by_key, table.last_by_tag), (2, 3, 0));
            table.retire(scope.clone(), true, Hlc::from_bits(10));
            assert_eq!([b"a", b"b"].map(|key| latest(&table.keys, key)), [0, 1]);
            assert_eq!(table.owed[1], [Invalidation::new(scope, stamp(3))]);
            for (agreed, floor) in [(9, 3), (10, 3), (11, 0)] {
                table.floors.forget(Hlc::from_bits(agreed));
                assert_eq!((latest(&table.floors, b"a"), table.floors.is_empty()), (floor, floor == 0));
            }
        }
    }
}
