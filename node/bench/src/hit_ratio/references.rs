//! Plain implementations of the policies that a node is compared with. Each `ask` looks up a key, inserts it on a
//! miss, and returns whether it was a hit.

#![allow(clippy::disallowed_types, reason = "the maps of the references are never walked")]

use std::collections::{BTreeMap, HashMap, VecDeque};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// Exact LRU.
#[derive(Default)]
pub(super) struct Lru {
    room: usize,
    clock: u64,
    last_uses: HashMap<u64, u64>,
    by_last_use: BTreeMap<u64, u64>,
}

impl Lru {
    pub(super) fn new(room: usize) -> Self {
        Self { room, ..Self::default() }
    }

    pub(super) fn ask(&mut self, key: u64) -> bool {
        self.clock += 1;
        self.by_last_use.insert(self.clock, key);
        if let Some(before) = self.last_uses.insert(key, self.clock) {
            self.by_last_use.remove(&before);
            return true;
        }
        if self.last_uses.len() > self.room
            && let Some((_, oldest)) = self.by_last_use.pop_first()
        {
            self.last_uses.remove(&oldest);
        }
        false
    }
}

/// S3-FIFO (Yang and others, 2023), with a small queue of a tenth, from which one use promotes a key.
#[derive(Default)]
pub(super) struct S3Fifo {
    room: usize,
    uses: HashMap<u64, u8>,
    small: VecDeque<u64>,
    main: VecDeque<u64>,
    /// The number of each key's latest eviction from the small queue.
    ghosts: HashMap<u64, usize>,
    demotions: usize,
}

impl S3Fifo {
    const USES_MAX: u8 = 3;

    pub(super) fn new(room: usize) -> Self {
        Self { room: room.max(1), ..Self::default() }
    }

    pub(super) fn ask(&mut self, key: u64) -> bool {
        if let Some(uses) = self.uses.get_mut(&key) {
            *uses = Self::USES_MAX.min(*uses + 1);
            return true;
        }
        let has_returned =
            self.ghosts.remove(&key).is_some_and(|at| self.demotions - at < self.room * 9 / 10);
        while self.uses.len() >= self.room {
            self.advance();
        }
        self.uses.insert(key, 0);
        if has_returned { &mut self.main } else { &mut self.small }.push_back(key);
        false
    }

    /// Evicts the oldest key of a queue, or moves it to the end of the main queue if it was used.
    fn advance(&mut self) {
        let is_small = self.small.len() > self.room / 10 || self.main.is_empty();
        let Some(key) = if is_small { &mut self.small } else { &mut self.main }.pop_front() else { return };
        match self.uses.remove(&key) {
            Some(uses @ 1..) => {
                self.uses.insert(key, if is_small { 0 } else { uses - 1 });
                self.main.push_back(key);
            }
            _ if is_small => {
                self.demotions += 1;
                self.ghosts.insert(key, self.demotions);
            }
            _ => {}
        }
    }
}

/// Sampled LRU with exact access order. Equivalent to Redis's algorithm without its candidate pool.
pub(super) struct Sampled {
    room: usize,
    samples: usize,
    clock: u64,
    places: HashMap<u64, usize>,
    /// Key and last use.
    entries: Vec<(u64, u64)>,
    rng: SmallRng,
}

impl Sampled {
    pub(super) fn new(room: usize, samples: usize, seed: u64) -> Self {
        let rng = SmallRng::seed_from_u64(seed);
        Self { room, samples, clock: 0, places: HashMap::new(), entries: Vec::new(), rng }
    }

    fn evict(&mut self) {
        let looked_at = (0..self.samples).map(|_| self.rng.random_range(0..self.entries.len()));
        let Some(oldest) = looked_at.min_by_key(|at| self.entries[*at].1) else { return };
        let (key, _) = self.entries.swap_remove(oldest);
        self.places.remove(&key);
        if let Some((moved, _)) = self.entries.get(oldest) {
            self.places.insert(*moved, oldest);
        }
    }

    pub(super) fn ask(&mut self, key: u64) -> bool {
        self.clock += 1;
        if let Some(at) = self.places.get(&key) {
            self.entries[*at].1 = self.clock;
            return true;
        }
        if self.entries.len() >= self.room {
            self.evict();
        }
        self.places.insert(key, self.entries.len());
        self.entries.push((key, self.clock));
        false
    }
}
