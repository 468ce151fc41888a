//! Interns actor ids as short numbers, so that a shard stores each writing incarnation only once.

use hashbrown::HashTable;
use rumour_crdt::ActorId;
use smallvec::SmallVec;

/// Number of actors that are kept inside the shard, where reading them costs no cache miss.
const INLINE: usize = 4;

/// The actors of one shard's records. The table only grows until the shard is empty.
#[derive(Default)]
pub(in crate::replica::store) struct Actors {
    ids: SmallVec<ActorId, INLINE>,
    /// The numbers of all but the first [`INLINE`] actors.
    numbers: HashTable<u16>,
}

impl Actors {
    /// Returns the number of an actor, assigning one if needed. Returns `None` once all numbers are taken.
    #[inline]
    pub(in crate::replica::store) fn intern(&mut self, id: ActorId) -> Option<u16> {
        match self.ids.iter().take(INLINE).position(|known| *known == id) {
            Some(number) => Some(number as u16),
            None => self.intern_in_table(id),
        }
    }

    fn intern_in_table(&mut self, id: ActorId) -> Option<u16> {
        // Actor ids are random numbers already.
        let hash = id.get();
        if let Some(number) = self.numbers.find(hash, |number| self.ids[usize::from(*number)] == id) {
            return Some(*number);
        }
        let number = u16::try_from(self.ids.len()).ok()?;
        self.ids.push(id);
        let ids = &self.ids;
        if ids.len() > INLINE {
            self.numbers.insert_unique(hash, number, |number| ids[usize::from(*number)].get());
        }
        Some(number)
    }

    /// Returns the actor for a number from [`intern`](Self::intern).
    pub(in crate::replica::store) fn get(&self, number: u16) -> ActorId {
        self.ids[usize::from(number)]
    }

    /// Forgets all actors. No record may still refer to one.
    pub(in crate::replica::store) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Returns the heap size in bytes.
    pub(in crate::replica::store) fn bytes(&self) -> usize {
        let spilled = if self.ids.spilled() { self.ids.capacity() } else { 0 };
        spilled * size_of::<ActorId>() + self.numbers.allocation_size()
    }
}
