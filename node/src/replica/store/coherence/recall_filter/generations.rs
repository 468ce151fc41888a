//! A Bloom filter of key hashes in two generations, which threads use without a lock.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicU64, AtomicUsize};

const WORDS_MIN: u64 = 64;
/// A generation with this many keys in each word gives about 1 % of false positives.
const KEYS_PER_WORD: usize = 5;
const BITS_PER_KEY: u32 = 4;
/// A round costs traffic for each key that it finds, so the next one waits for this many lost keys per found key.
const LOST_PER_FOUND: usize = 4;

/// The keys of the current and the previous generation.
pub(super) struct Generations {
    /// All bits of a key are in one word of each generation, so a lookup reads one cache line.
    words: Box<[[AtomicU64; 2]]>,
    current: AtomicUsize,
    /// The keys that were added to the current generation.
    lost: AtomicUsize,
    found: AtomicUsize,
    /// The number of lost keys that make the current generation crowded.
    lost_limit: AtomicUsize,
}

impl Generations {
    /// Creates a filter whose generations take about `bytes` each.
    pub(super) fn new(bytes: u64) -> Self {
        let words: Box<[_]> = (0..WORDS_MIN.max(bytes / 8)).map(|_| Default::default()).collect();
        Self {
            lost_limit: AtomicUsize::new(words.len() * KEYS_PER_WORD),
            words,
            current: AtomicUsize::new(0),
            lost: AtomicUsize::new(0),
            found: AtomicUsize::new(0),
        }
    }

    pub(super) fn insert_lost(&self, hash: u64) {
        self.insert(hash, &self.lost);
    }

    pub(super) fn insert_found(&self, hash: u64) {
        self.insert(hash, &self.found);
    }

    pub(super) fn may_contain(&self, hash: u64) -> bool {
        let bits = bits_of(hash);
        self.words_of(hash).iter().any(|word| word.load(Acquire) & bits == bits)
    }

    /// Returns whether false positives are becoming frequent, and a new round would be worth its cost.
    pub(super) fn is_crowded(&self) -> bool {
        self.lost.load(Relaxed) >= self.lost_limit.load(Relaxed)
    }

    /// Replaces the previous generation by an empty one, which becomes the current one.
    pub(super) fn forget_older(&self) {
        let older = 1 - self.current.load(SeqCst);
        // A reader that sees a cleared word must also see that the round has ended.
        self.words.iter().for_each(|words| words[older].store(0, Release));
        self.current.store(older, SeqCst);
        self.lost.store(0, Relaxed);
        let found = self.found.swap(0, Relaxed);
        self.lost_limit.store((self.words.len() * KEYS_PER_WORD).max(found * LOST_PER_FOUND), Relaxed);
    }

    pub(super) fn clear(&self) {
        self.forget_older();
        self.forget_older();
    }

    fn insert(&self, hash: u64, count: &AtomicUsize) {
        let bits = bits_of(hash);
        let before = self.words_of(hash)[self.current.load(SeqCst)].fetch_or(bits, Relaxed);
        if before & bits != bits {
            // An increment that is lost in a race only delays the next round.
            count.store(count.load(Relaxed) + 1, Relaxed);
        }
    }

    fn words_of(&self, hash: u64) -> &[AtomicU64; 2] {
        &self.words[((u128::from(hash) * self.words.len() as u128) >> 64) as usize]
    }
}

/// Key hashes are keyed and uniform. Their high bits select the word, and their low bits the bits in it.
fn bits_of(hash: u64) -> u64 {
    (0..BITS_PER_KEY).fold(0, |bits, index| bits | 1 << (hash >> (6 * index) & 63))
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    fn hash(key: u64) -> u64 {
        xxh3_64(&key.to_le_bytes())
    }

    /// Inserts keys from `first` on until the filter is crowded, and returns the next key.
    fn crowd(filter: &Generations, first: u64) -> u64 {
        let mut key = first;
        while !filter.is_crowded() {
            filter.insert_lost(hash(key));
            key += 1;
        }
        key
    }

    #[test]
    fn key_stays_for_two_generations_and_few_others_seem_present() {
        let filter = Generations::new(8_000);
        let second = crowd(&filter, 0);
        filter.forget_older();
        let end = crowd(&filter, second);
        let present = |keys: std::ops::Range<u64>| keys.filter(|key| filter.may_contain(hash(*key))).count();
        assert_eq!(present(0..end) as u64, end);
        assert!(present(end..end + 10_000) < 300);

        filter.forget_older();

        assert_eq!(present(second..end) as u64, end - second);
        assert!(present(0..second) < 150);
    }

    #[test]
    fn expensive_round_delays_the_next() {
        let filter = Generations::new(8_000);
        (0..2_500).for_each(|key| filter.insert_found(hash(key)));
        assert!(!filter.is_crowded());
        filter.forget_older();
        assert!(crowd(&filter, 0) > 9_500);
    }
}
