//! The actors under which this node updates CRDT values.
//!
//! An actor may continue only on a state that contains its last update. Otherwise two different updates would get
//! the same identity within the CRDT, and a merge would drop one. A new actor is always safe, but enlarges the value.

use std::collections::BTreeMap;
use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};

use crdts::{Dot, VClock};
use rumour_crdt::ActorId;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::base::lock_order::Mutex;

/// The number of keys in each of the two generations. A key takes about 40 bytes.
const GENERATION_KEYS_LIMIT: usize = 128 * 1024;

/// The last updates that this node may have stored, for the most recently updated keys. A caller holds the key's
/// [`CallerGuard`](super::update_turns::CallerGuard) from its read to its write.
pub(crate) struct CrdtActors {
    incarnation: ActorId,
    created: AtomicU64,
    generations: Mutex<Generations>,
}

/// Keys are represented by their hashes, because a collision only causes new actors.
#[derive(Default)]
struct Generations {
    current: BTreeMap<u64, Dot<u64>>,
    previous: BTreeMap<u64, Dot<u64>>,
}

impl CrdtActors {
    pub(crate) fn new(incarnation: ActorId) -> Self {
        Self { incarnation, created: AtomicU64::new(0), generations: Mutex::default() }
    }

    pub(crate) fn last_update(&self, key: &[u8]) -> Option<Dot<u64>> {
        let hash = xxh3_64(key);
        let generations = self.generations.lock();
        generations.current.get(&hash).or_else(|| generations.previous.get(&hash)).copied()
    }

    pub(crate) fn record(&self, key: &[u8], update: Dot<u64>) {
        let hash = xxh3_64(key);
        let mut generations = self.generations.lock();
        let Generations { current, previous } = &mut *generations;
        current.insert(hash, update);
        if current.len() >= GENERATION_KEYS_LIMIT {
            let _forgotten = mem::replace(previous, mem::take(current));
            // Other keys need not wait while the old generation is freed.
            drop(generations);
        }
    }

    /// Returns the actor and the number for the next update of a state that contains the updates in `clock`.
    pub(crate) fn next_update(&self, last: Option<Dot<u64>>, clock: &VClock<u64>) -> Dot<u64> {
        if let Some(last) = last.filter(|last| clock.get(&last.actor) == last.counter) {
            return last.inc();
        }
        let number = self.created.fetch_add(1, Ordering::Relaxed);
        Dot::new(xxh3_64_with_seed(&number.to_le_bytes(), self.incarnation.get()), 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_forgets_only_idle_keys() {
        let actors = CrdtActors::new(ActorId::new(1));
        let mut last = Dot::new(7, 1);
        actors.record(b"idle", last);
        actors.record(b"busy", last);
        for number in 0..2 * GENERATION_KEYS_LIMIT {
            actors.record(&number.to_le_bytes(), last);
            if number % 100_000 == 1 {
                assert_eq!(actors.last_update(b"busy"), Some(last));
                last = last.inc();
                actors.record(b"busy", last);
            }
        }
        assert_eq!(actors.last_update(b"idle"), None);
        assert_eq!(actors.last_update(b"busy"), Some(last));
    }
}
