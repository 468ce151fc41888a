//! Fingerprints of one shard's recently evicted keys. A key that comes back soon skips its probation.
//!
//! The table is direct-mapped and lossy. It only guides eviction, so a wrong answer costs a miss at most.

use super::probation::{GENERATIONS, Ghost, Victim};

/// Number of fingerprints per record in the shard. Each takes two bytes.
const GHOSTS_PER_RECORD: usize = 2;
const GHOSTS_MIN: usize = 4;
/// The lowest bits of an entry are the generation of its eviction.
const GENERATION: u16 = GENERATIONS as u16 - 1;
const WAS_NEWCOMER: u16 = GENERATION + 1;
/// Set if the key has changed at another node since, which therefore holds it.
const HELD_ELSEWHERE: u16 = WAS_NEWCOMER << 1;
const FINGERPRINT: u16 = !(GENERATION | WAS_NEWCOMER | HELD_ELSEWHERE);

#[derive(Default)]
pub(in crate::replica::store) struct Ghosts {
    /// Zero marks a free entry.
    table: Box<[u16]>,
    /// Whether any key was ever marked as held elsewhere. Until then misses need not look here.
    has_marks: bool,
}

impl Ghosts {
    /// Remembers a key in a shard of `records` records.
    pub(in crate::replica::store) fn insert(&mut self, hash: u64, ghost: Ghost, records: usize) {
        let wanted = (records * GHOSTS_PER_RECORD).max(GHOSTS_MIN);
        if !(wanted / 2..=wanted * 2).contains(&self.table.len()) {
            self.table = vec![0; wanted].into();
        }
        let mark = self.find(hash).map_or(0, |known| *known & HELD_ELSEWHERE);
        let kind = if ghost.victim == Victim::Newcomer { WAS_NEWCOMER } else { 0 };
        let place = self.place(hash);
        self.table[place] = fingerprint(hash) | mark | kind | u16::from(ghost.generation);
    }

    /// Forgets a key, and returns how it was evicted.
    pub(in crate::replica::store) fn take(&mut self, hash: u64) -> Option<Ghost> {
        let bits = std::mem::take(self.find(hash)?);
        let victim = if bits & WAS_NEWCOMER == 0 { Victim::Settled } else { Victim::Newcomer };
        Some(Ghost { victim, generation: (bits & GENERATION) as u8 })
    }

    /// Marks a key that has just been inserted.
    pub(in crate::replica::store) fn mark_held_elsewhere(&mut self, hash: u64) {
        self.find(hash).into_iter().for_each(|ghost| *ghost |= HELD_ELSEWHERE);
        self.has_marks = true;
    }

    /// Whether a key was marked as held elsewhere. Clears the mark.
    #[inline]
    pub(in crate::replica::store) fn take_mark(&mut self, hash: u64) -> bool {
        self.has_marks
            && self.find(hash).is_some_and(|ghost| {
                let was_marked = *ghost & HELD_ELSEWHERE != 0;
                *ghost &= !HELD_ELSEWHERE;
                was_marked
            })
    }

    pub(in crate::replica::store) fn bytes(&self) -> usize {
        size_of_val(&*self.table)
    }

    /// Returns the address of a key's entry, for prefetching.
    pub(in crate::replica::store) fn addr(&self, hash: u64) -> Option<usize> {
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
    (hash as u16 & FINGERPRINT).max(HELD_ELSEWHERE << 1)
}
