//! Decides whether a flush may take a slot's whole table without reading its records.

use rumour_crdt::{Hlc, Stamp};

use super::actors::Actors;
use super::record::Record;
use crate::base::database::database_of;

const DATABASE_0: u8 = 1;
const OTHER_DATABASES: u8 = 2;
const TAGGED: u8 = 4;

/// A summary that covers all records of a slot. It is lowered only by a flush, or when the slot becomes vacant.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::replica::store) struct FlushBound {
    /// No write is later than this.
    time: Hlc,
    /// The kinds of keys that the slot may have, as bits.
    kinds: u8,
}

impl FlushBound {
    pub(super) fn of(record: &Record, actors: &Actors) -> Self {
        Self::written_at(record, record.newest(actors).time.max(record.stamp(actors).time))
    }

    /// Like [`of`](Self::of), for a caller that knows the time of the record's latest write.
    #[inline]
    pub(super) fn written_at(record: &Record, time: Hlc) -> Self {
        let mut bound = Self { time, kinds: if record.tags().is_empty() { 0 } else { TAGGED } };
        bound.note_key(record.key());
        bound
    }

    #[inline]
    pub(super) fn include(&mut self, other: Self) {
        self.note_write(other.time);
        self.kinds |= other.kinds;
    }

    #[inline]
    pub(super) fn note_key(&mut self, key: &[u8]) {
        self.kinds |= if database_of(key) == 0 { DATABASE_0 } else { OTHER_DATABASES };
    }

    #[inline]
    pub(in crate::replica::store) fn note_write(&mut self, time: Hlc) {
        self.time = Hlc::from_bits(self.time.bits().max(time.bits()));
    }

    pub(super) fn covers(self, other: Self) -> bool {
        self.time >= other.time && other.kinds & !self.kinds == 0
    }

    /// Returns whether a flush may drop all records unread. Tagged keys must first leave the tag index.
    pub(super) fn is_below(self, watermark: Stamp) -> bool {
        self.kinds == DATABASE_0 && self.time < watermark.time
    }

    pub(in crate::replica::store) fn may_have_writes_after(self, time: Hlc) -> bool {
        self.time > time
    }

    pub(super) fn may_have_database_0(self) -> bool {
        self.kinds & DATABASE_0 != 0
    }

    pub(in crate::replica::store) fn may_have_other_databases(self) -> bool {
        self.kinds & OTHER_DATABASES != 0
    }
}
