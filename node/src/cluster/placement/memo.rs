//! A process-wide cache of placement tables.
//!
//! A table is a pure function of its members, and is slow to compute. Nodes that share a process, as in
//! application tests and the simulator, need the same tables. The table of one configuration is also needed
//! again as the former table of the next.

use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3;

use super::{Assignment, Share, Table};
use crate::base::lock_order::Mutex;

/// The number of unused tables that are kept when a new one is added.
const UNUSED_TABLES_LIMIT: usize = 1;

static TABLES: Tables = Tables(Mutex::new(Vec::new()));

/// The tables by their [`key`], oldest first.
struct Tables(Mutex<Vec<(u128, Arc<Assignment>)>>);

impl Tables {
    fn get_or_compute(&self, members: &[Share], per_slot: usize) -> Arc<Assignment> {
        let key = key(members, per_slot);
        let find = |tables: &[(u128, Arc<Assignment>)]| {
            tables.iter().find(|(other, _)| *other == key).map(|(_, table)| Arc::clone(table))
        };
        if let Some(table) = find(&self.0.lock()) {
            return table;
        }
        // Compute without holding the lock, because other threads may need a different table meanwhile.
        let table = Arc::new(Table::among(members, per_slot).assignment);
        let mut tables = self.0.lock();
        if let Some(table) = find(&tables) {
            return table;
        }
        let is_unused = |(_, table): &(u128, Arc<Assignment>)| Arc::strong_count(table) == 1;
        let surplus = tables.iter().filter(|it| is_unused(it)).count().saturating_sub(UNUSED_TABLES_LIMIT);
        tables.extract_if(.., |it| is_unused(it)).take(surplus).for_each(drop);
        tables.push((key, Arc::clone(&table)));
        table
    }
}

/// Returns the table for `members` with `per_slot` owners per slot.
pub(super) fn table(members: &[Share], per_slot: usize) -> Arc<Assignment> {
    TABLES.get_or_compute(members, per_slot)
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

#[cfg(test)]
mod tests {
    use std::num::NonZeroU16;

    use super::*;

    #[test]
    fn replacements_leave_only_the_tables_in_use_and_the_latest() {
        let tables = Tables(Mutex::default());
        let member = |incarnation| Share {
            node: format!("n{incarnation}").parse().unwrap(),
            incarnation,
            weight: NonZeroU16::MIN,
            zone: String::new(),
        };
        let table_with = |newest| tables.get_or_compute(&[member(0), member(newest)], 1);
        let in_use = table_with(1);
        let unused = [2, 3, 4, 5].map(|newest| Arc::downgrade(&table_with(newest)));
        assert_eq!(unused.map(|table| table.upgrade().is_some()), [false, false, true, true]);
        assert!(Arc::ptr_eq(&in_use, &table_with(1)));
    }
}
