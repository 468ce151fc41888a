//! Fingerprints of one shard's recently evicted keys. A key that comes back continues with its use count.
//!
//! The table is direct-mapped and lossy. It only guides eviction, so a wrong answer costs a miss at most.

use super::access::USES;
use super::probation::Victim;

/// Number of fingerprints per record in the shard. Each takes two bytes.
const GHOSTS_PER_RECORD: usize = 2;
const GHOSTS_MIN: usize = 4;
/// Set if the key has changed at another node since, which therefore holds it.
const HELD_ELSEWHERE: u16 = 1 << 3;
/// How the key was evicted. Neither bit is set for a key that this node knows only from peers.
const WAS_NEWCOMER: u16 = 1 << 4;
const WAS_SETTLED: u16 = 1 << 5;
const FLAGS: u16 = HELD_ELSEWHERE | WAS_NEWCOMER | WAS_SETTLED;
const FINGERPRINT: u16 = !(USES | FLAGS);

#[derive(Default)]
pub(in crate::store) struct Ghosts {
    /// Zero marks a free entry.
    table: Box<[u16]>,
    /// Whether any key was ever marked as held elsewhere. Until then misses need not look here.
    has_marks: bool,
}

impl Ghosts {
    /// Remembers a key with its use count, in a shard of `records` records.
    pub(in crate::store) fn insert(&mut self, hash: u64, uses: u16, victim: Option<Victim>, records: usize) {
        let wanted = (records * GHOSTS_PER_RECORD).max(GHOSTS_MIN);
        if !(wanted / 2..=wanted * 2).contains(&self.table.len()) {
            self.table = vec![0; wanted].into();
        }
        let kept = self.find(hash).map_or(0, |ghost| *ghost);
        let place = self.place(hash);
        let kind =
            victim.map_or(0, |victim| if victim == Victim::Newcomer { WAS_NEWCOMER } else { WAS_SETTLED });
        self.table[place] = fingerprint(hash) | kind | kept & FLAGS | (uses & USES).max(kept & USES);
    }

    /// Forgets a key and returns its use count, and how it was evicted.
    pub(in crate::store) fn take(&mut self, hash: u64) -> Option<(u16, Option<Victim>)> {
        let ghost = std::mem::take(self.find(hash)?);
        let kinds = [(WAS_NEWCOMER, Victim::Newcomer), (WAS_SETTLED, Victim::Settled)];
        Some((ghost & USES, kinds.into_iter().find(|(bit, _)| ghost & bit != 0).map(|(_, victim)| victim)))
    }

    pub(in crate::store) fn mark_held_elsewhere(&mut self, hash: u64, records: usize) {
        self.insert(hash, 0, None, records);
        self.find(hash).into_iter().for_each(|ghost| *ghost |= HELD_ELSEWHERE);
        self.has_marks = true;
    }

    /// Whether a key was marked as held elsewhere. Clears the mark.
    #[inline]
    pub(in crate::store) fn take_mark(&mut self, hash: u64) -> bool {
        self.has_marks
            && self.find(hash).is_some_and(|ghost| {
                let was_marked = *ghost & HELD_ELSEWHERE != 0;
                *ghost &= !HELD_ELSEWHERE;
                was_marked
            })
    }

    pub(in crate::store) fn bytes(&self) -> usize {
        size_of_val(&*self.table)
    }

    /// Returns the address of a key's entry, for prefetching.
    pub(in crate::store) fn addr(&self, hash: u64) -> Option<usize> {
        self.table.get(self.place(hash)).map(|ghost| std::ptr::from_ref(ghost).addr())
    }

    fn find(&mut self, hash: u64) -> Option<&mut u16> {
        let place = self.place(hash);
        self.table.get_mut(place).filter(|ghost| **ghost & FINGERPRINT == fingerprint(hash))
    }

    fn place(&self, hash: u64) -> usize {
        (((hash >> 32) * self.table.len() as u64) >> 32) as usize
    }
}

fn fingerprint(hash: u64) -> u16 {
    (hash as u16 & FINGERPRINT).max(WAS_SETTLED << 1)
}
