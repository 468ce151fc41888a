//! Visits all records of a slot without holding its shard's lock for long, however many keys share a hash tag.

use super::shard::Shard;
use super::slots::BUCKETS_PER_STEP;
use crate::base::worker;
use crate::replica::store::{SLOTS_PER_SHARD, Store};

impl Store {
    /// Calls `step` with the locked shard and the first of each [`BUCKETS_PER_STEP`] buckets of a slot. If records
    /// have moved, the steps start again at bucket 0, so they cover every key that is present throughout. Only a
    /// resize or rehash moves the records of a large table, which takes about as many changes as it has keys.
    pub(in crate::replica::store) fn visit_in_steps(
        &self,
        slot: usize,
        mut step: impl FnMut(&mut Shard, usize),
    ) {
        let index = slot % SLOTS_PER_SHARD;
        let mut generation = 0;
        let mut first_bucket = 0;
        let mut advance = || {
            let mut shard = self.lock(slot / SLOTS_PER_SHARD);
            if generation != shard.due.generation(index) {
                generation = shard.due.generation(index);
                first_bucket = 0;
            }
            // The step itself may resize the table.
            let buckets = shard.slot(index).records.num_buckets();
            step(&mut shard, first_bucket);
            first_bucket += BUCKETS_PER_STEP;
            first_bucket < buckets
        };
        if advance() {
            worker::occupy(|| while advance() {});
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rumour_crdt::{ActorId, Entry, Minter};

    use super::*;
    use crate::replica::store::tests::{store, write};

    #[test]
    fn steps_start_again_only_if_the_table_is_resized() {
        // The keys that the first step writes or removes, and the number of steps.
        for (changed, is_written, expected_steps) in
            [(0..3_000, true, 2), (0..4_000, true, 5), (50..3_000, false, 2)]
        {
            let store = store();
            let mut minter = Minter::new(ActorId::new(1));
            let key = |number: u32| format!("{{a}}{number}").into_bytes();
            (0..3_000).for_each(|number| write(&store, &mut minter, &key(number), Some(b"v"), 1));
            let slot = store.locate(b"{a}").0;
            let index = slot % SLOTS_PER_SHARD;

            let mut seen = BTreeSet::new();
            let mut steps = 0;
            store.visit_in_steps(slot, |shard, first_bucket| {
                seen.extend(
                    shard.slot(index).records_of_step(first_bucket).map(|record| record.key().to_vec()),
                );
                steps += 1;
                for name in changed.clone().filter(|_| steps == 1).map(key) {
                    let entry =
                        is_written.then(|| Entry::value("w".into(), None, minter.mint(2, None), None));
                    let hash = store.digest_key.key_hash(&name);
                    shard.slot_mut(&store.digest_key, index).modify(hash, &name, 2, |state| *state = entry);
                }
            });
            assert_eq!(steps, expected_steps);
            store.for_each(|name, _| assert!(seen.contains(name)));
        }
    }
}
