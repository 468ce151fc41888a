//! The earliest time at which each slot of a shard may have something to expire, so that active expiry reads only
//! those slots. The sweep of spent shares finds its slots here too.
//!
//! A write can only lower a slot's time. The time rises when expiry has read the whole slot.

use super::record::Record;
use crate::replica::store::disk_index::OnDisk;

/// Interval between removals of expired elements. Each removal scans the whole collection.
pub(super) const ELEMENT_EXPIRY_INTERVAL_MS: u64 = 4_000;

/// A moment by two clocks. They are separate because the agreed one stands still while a member is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::replica::store) struct DueTime {
    /// This node's time, by which values expire and expired fields are reported.
    pub(in crate::replica::store) local_ms: u64,
    /// The time up to which every owner has all writes, by which fields and entries on disk are removed.
    pub(in crate::replica::store) agreed_ms: u64,
}

/// The times of one shard.
pub(in crate::replica::store) struct DueTimes {
    slots: Box<[DueTime]>,
    /// No slot is due before this.
    earliest: DueTime,
    /// The slot that is being read, possibly over several acquisitions of the lock, and its time so far.
    reading: usize,
    found: DueTime,
    /// Bitmap of the slots that may have spent shares.
    spent: u64,
    /// For each slot, a number that changes whenever its records may move to other buckets.
    generations: Box<[u16]>,
}

impl DueTime {
    const NEVER: Self = Self { local_ms: u64::MAX, agreed_ms: u64::MAX };

    /// Returns when a record is due, if its fields that expire before `reported_ms` have been reported.
    #[inline]
    pub(in crate::replica::store) fn of(record: &Record, reported_ms: u64) -> Self {
        let local_ms = record.ends_at_ms().unwrap_or(u64::MAX);
        let Some(first_ms) = record.next_field_expiry(0) else { return Self { local_ms, ..Self::NEVER } };
        Self {
            local_ms: record.next_field_expiry(reported_ms).map_or(local_ms, |at_ms| at_ms.min(local_ms)),
            agreed_ms: first_ms.checked_next_multiple_of(ELEMENT_EXPIRY_INTERVAL_MS).unwrap_or(u64::MAX),
        }
    }

    pub(super) fn on_disk(on_disk: &OnDisk) -> Self {
        Self { agreed_ms: on_disk.ends_at_ms().saturating_add(1), ..Self::NEVER }
    }

    fn min(self, other: Self) -> Self {
        Self { local_ms: self.local_ms.min(other.local_ms), agreed_ms: self.agreed_ms.min(other.agreed_ms) }
    }

    fn is_reached(self, now: Self) -> bool {
        self.local_ms <= now.local_ms || self.agreed_ms <= now.agreed_ms
    }
}

impl DueTimes {
    pub(super) fn new(slots: usize) -> Self {
        Self {
            slots: vec![DueTime::NEVER; slots].into(),
            earliest: DueTime::NEVER,
            reading: 0,
            found: DueTime::NEVER,
            spent: 0,
            generations: vec![0; slots].into(),
        }
    }

    /// Records the background work that a new or changed record needs.
    #[inline]
    pub(super) fn note_record(&mut self, slot: usize, record: &Record) {
        self.note(slot, DueTime::of(record, 0));
        self.spent |= u64::from(record.has_spent_shares()) << slot;
    }

    pub(in crate::replica::store) fn slots_with_spent_shares(&self) -> impl Iterator<Item = usize> + use<> {
        let spent = self.spent;
        (0..spent.bit_width() as usize).filter(move |slot| spent >> slot & 1 == 1)
    }

    pub(in crate::replica::store) fn forget_spent_shares(&mut self, slot: usize) {
        self.spent &= !(1 << slot);
    }

    /// Records that something in a slot is due at this time.
    #[inline]
    pub(in crate::replica::store) fn note(&mut self, slot: usize, due: DueTime) {
        if due != DueTime::NEVER {
            self.slots[slot] = self.slots[slot].min(due);
            self.earliest = self.earliest.min(due);
            if slot == self.reading {
                self.note_found(due);
            }
        }
    }

    /// Records that a slot's records may move within its table. A reading in progress may then miss some, so the
    /// slot stays due.
    #[cold]
    pub(super) fn note_moved(&mut self, slot: usize) {
        self.generations[slot] = self.generations[slot].wrapping_add(1);
        if slot == self.reading {
            self.found.local_ms = 0;
        }
    }

    pub(super) fn generation(&self, slot: usize) -> u16 {
        self.generations[slot]
    }

    pub(in crate::replica::store) fn is_any_reached(&self, now: DueTime) -> bool {
        self.earliest.is_reached(now)
    }

    /// Returns the first slot at or after `from` that is due.
    pub(super) fn next_reached(&self, from: usize, now: DueTime) -> Option<usize> {
        (from..self.slots.len()).find(|slot| self.slots[*slot].is_reached(now))
    }

    /// Starts to read a slot. Everything that stays in it must be passed to [`note_found`](Self::note_found)
    /// before [`end_slot`](Self::end_slot).
    pub(super) fn begin_slot(&mut self, slot: usize) {
        self.reading = slot;
        self.found = DueTime::NEVER;
    }

    pub(super) fn note_found(&mut self, due: DueTime) {
        self.found = self.found.min(due);
    }

    pub(super) fn end_slot(&mut self) {
        self.slots[self.reading] = self.found;
    }

    /// Updates the shard's time after its due slots have been read.
    pub(super) fn end_shard(&mut self) {
        self.earliest = self.slots.iter().copied().fold(DueTime::NEVER, DueTime::min);
    }

    /// Returns whether the slot will be read no later than `due`.
    pub(super) fn covers(&self, slot: usize, due: DueTime) -> bool {
        [self.slots[slot], self.earliest].into_iter().all(|known| known.min(due) == known)
    }
}
