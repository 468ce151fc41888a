//! Remembers which owners' copies of large keys this node has merged, so that a read can compare positions.
//!
//! A copy changes in two ways: by the deltas of its writers, which every owner receives, and by a merge with a whole
//! state, which may contain anything. An owner therefore names its copy's *baseline*, which changes with each such
//! merge. A reader that has merged the copy once under a baseline lacks only deltas until the baseline changes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed, Ordering::SeqCst};

use rumour_crdt::ActorId;
use smallvec::SmallVec;

use crate::base::lock_order::Mutex;

/// Maximum number of keys. Forgetting a key costs at most one comparison with each owner.
const KEYS_LIMIT: usize = 16 * 1024;

/// The large keys that reads have compared, by their hashes.
#[derive(Debug, Default)]
pub(crate) struct ComparedKeys {
    keys: Mutex<BTreeMap<u64, Known>>,
    /// Whether there may be any key, which can be read without the lock.
    has_any: AtomicBool,
    last_number: AtomicU64,
}

#[derive(Debug)]
struct Known {
    baseline: u64,
    comparisons: SmallVec<(ActorId, KeyComparison), 2>,
}

/// The latest time that this node was found to have all of an owner's copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyComparison {
    /// The owner's baseline before it read its copy.
    pub(crate) baseline: u64,
    /// A [number](ComparedKeys::next_number) that was drawn before the owner was asked.
    pub(crate) asked: u64,
}

impl ComparedKeys {
    /// Returns a number that is higher than all earlier ones.
    pub(crate) fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, Relaxed) + 1
    }

    /// Returns the baseline of this node's copy. Call this before the copy is read.
    pub(crate) fn baseline(&self, hash: u64) -> u64 {
        self.with(hash, |known| known.baseline)
    }

    pub(crate) fn comparison(&self, hash: u64, owner: ActorId) -> Option<KeyComparison> {
        let keys = self.keys.lock();
        keys.get(&hash)?.comparisons.iter().find(|(other, _)| *other == owner).map(|(_, latest)| *latest)
    }

    /// Records a comparison, unless a later one is known.
    pub(crate) fn note(&self, hash: u64, owner: ActorId, comparison: KeyComparison) {
        self.with(hash, |known| match known.comparisons.iter_mut().find(|(other, _)| *other == owner) {
            Some((_, latest)) if latest.asked > comparison.asked => {}
            Some((_, latest)) => *latest = comparison,
            None => known.comparisons.push((owner, comparison)),
        });
    }

    /// Ends the baseline of a key that a whole state has changed.
    #[inline]
    pub(super) fn renew_baseline(&self, hash: u64) {
        if self.has_any.load(SeqCst)
            && let Some(known) = self.keys.lock().get_mut(&hash)
        {
            known.baseline = self.next_number();
        }
    }

    /// Ends the baseline and the comparisons of a key that this node has lost.
    #[inline]
    pub(crate) fn forget(&self, hash: u64) {
        if self.has_any.load(SeqCst) {
            let mut keys = self.keys.lock();
            keys.remove(&hash);
            self.has_any.store(!keys.is_empty(), SeqCst);
        }
    }

    /// Ends all baselines and comparisons.
    pub(crate) fn clear(&self) {
        let mut keys = self.keys.lock();
        keys.clear();
        self.has_any.store(false, SeqCst);
    }

    fn with<R>(&self, hash: u64, visit: impl FnOnce(&mut Known) -> R) -> R {
        let mut keys = self.keys.lock();
        if keys.len() >= KEYS_LIMIT && !keys.contains_key(&hash) {
            keys.clear();
        }
        self.has_any.store(true, SeqCst);
        let fresh = || Known { baseline: self.next_number(), comparisons: SmallVec::new() };
        visit(keys.entry(hash).or_insert_with(fresh))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn baseline_is_never_reused_and_keys_are_bounded() {
        let compared = ComparedKeys::default();
        let first = compared.baseline(0);
        assert_eq!(compared.baseline(0), first);
        (1..=KEYS_LIMIT as u64).for_each(|hash| _ = compared.baseline(hash));
        assert!(compared.keys.lock().len() <= KEYS_LIMIT);
        assert!(compared.baseline(0) > first);
    }

    #[test]
    fn answer_to_an_earlier_request_does_not_replace_a_later_one() {
        let (compared, owner) = (ComparedKeys::default(), ActorId::new(2));
        for asked in [1, 3, 2] {
            compared.note(7, owner, KeyComparison { baseline: 10 * asked, asked });
        }
        assert_eq!(compared.comparison(7, owner), Some(KeyComparison { baseline: 30, asked: 3 }));
        assert_eq!(compared.comparison(7, ActorId::new(3)), None);
    }
}
