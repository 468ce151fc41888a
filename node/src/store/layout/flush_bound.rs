//! Decides whether a flush may take a slot's whole table without reading its records.

use rumour_crdt::{Hlc, Stamp};

use super::actors::Actors;
use super::record::Record;
use crate::base::database::database_of;

/// A time that no write in a slot's records exceeds. Only a flush lowers it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::store) struct FlushBound(Hlc);

impl FlushBound {
    /// The bound of records that every flush must read. The watermark does not apply to other databases than 0,
    /// and tagged keys must leave the tag index.
    pub(super) const NEVER: Self = Self(Hlc::MAX);

    pub(super) fn of(record: &Record, actors: &Actors) -> Self {
        Self::written_at(record, record.newest(actors).time.max(record.stamp(actors).time))
    }

    /// Like [`of`](Self::of), for a caller that knows the time of the record's latest write.
    #[inline]
    pub(super) fn written_at(record: &Record, time: Hlc) -> Self {
        if database_of(record.key()) == 0 && record.tags().is_empty() { Self(time) } else { Self::NEVER }
    }

    #[inline]
    pub(super) fn include(&mut self, other: Self) {
        self.note_write(other.0);
    }

    #[inline]
    pub(in crate::store) fn note_write(&mut self, time: Hlc) {
        self.0 = Hlc::from_bits(self.0.bits().max(time.bits()));
    }

    pub(super) fn is_below(self, watermark: Stamp) -> bool {
        self.0 < watermark.time
    }

    pub(in crate::store) fn may_have_other_databases(self) -> bool {
        self == Self::NEVER
    }
}
