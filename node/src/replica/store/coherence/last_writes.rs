//! Tracks whose writes an entry contains, so that its eviction can be checked against their confirmations.

use rumour_crdt::{ActorId, Entry, Hlc, Stamp};
use smallvec::SmallVec;

use crate::replica::progress::ANY_WRITER;

/// The nodes that have changed an entry under its epoch, each with the time of its latest change. The entry
/// itself cannot provide this, because a removal leaves no trace of its writer.
#[derive(Debug, Clone, Default)]
pub(in crate::replica::store) struct LastWrites(SmallVec<(ActorId, Hlc), 1>);

impl LastWrites {
    pub(in crate::replica::store) fn as_slice(&self) -> &[(ActorId, Hlc)] {
        &self.0
    }

    pub(in crate::replica::store) fn clear(&mut self) {
        self.0.clear();
    }

    /// Restores a write that was listed before.
    #[inline]
    pub(in crate::replica::store) fn push(&mut self, writer: ActorId, time: Hlc) {
        self.0.push((writer, time));
    }

    /// Records a change. Writes up to `floor` are confirmed everywhere, so they are dropped to save space.
    pub(in crate::replica::store) fn note(&mut self, writer: ActorId, entry: &Entry, floor: Hlc) {
        self.note_stamps(writer, entry.stamp(), entry.newest(), floor);
    }

    /// Like [`note`](Self::note), given the entry's epoch and its newest stamp.
    #[inline]
    pub(in crate::replica::store) fn note_stamps(
        &mut self,
        writer: ActorId,
        epoch: Stamp,
        newest: Stamp,
        floor: Hlc,
    ) {
        self.0.retain(|(other, time)| {
            *other != writer && *time > epoch.time && (*time > floor || *other == ANY_WRITER)
        });
        if newest != epoch {
            self.0.push((writer, newest.time));
        }
    }

    /// Each writer with its latest write in the entry.
    pub(in crate::replica::store) fn of(&self, entry: &Entry) -> impl Iterator<Item = (ActorId, Hlc)> {
        let stamp = entry.stamp();
        let newest = entry.newest();
        // The epoch that follows an expiry is not a write. One that follows a write of another type stands for it.
        let follows_expiry = stamp.writer() != stamp.actor;
        let epoch = (!follows_expiry || entry.contents().is_none()).then(|| (stamp.writer(), stamp.time));
        let unknown = (self.0.is_empty() && newest != stamp).then_some((ANY_WRITER, newest.time));
        epoch.into_iter().chain(unknown).chain(self.0.iter().copied())
    }

    pub(in crate::replica::store) fn has_merged_state(&self) -> bool {
        self.0.iter().any(|(writer, _)| *writer == ANY_WRITER)
    }

    pub(in crate::replica::store) fn heap_bytes(&self) -> usize {
        if self.0.spilled() { self.0.capacity() * size_of::<(ActorId, Hlc)>() } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writer_stays_listed_until_its_write_is_confirmed_or_replaced() {
        let (at, [one, other]) = (Hlc::from_bits, [1, 2].map(ActorId::new));
        let stamp = |time| Stamp { time: at(time), ..Stamp::ZERO };
        let mut writes = LastWrites::default();
        for (writer, time) in [(ANY_WRITER, 20), (one, 25), (one, 30), (other, 40)] {
            writes.note_stamps(writer, stamp(10), stamp(time), Hlc::ZERO);
        }
        assert_eq!(writes.as_slice(), [(ANY_WRITER, at(20)), (one, at(30)), (other, at(40))]);
        writes.note_stamps(other, stamp(10), stamp(50), at(30));
        assert_eq!(writes.as_slice(), [(ANY_WRITER, at(20)), (other, at(50))]);
        assert!(writes.has_merged_state());
        writes.note_stamps(one, stamp(50), stamp(50), at(30));
        assert!(writes.as_slice().is_empty() && !writes.has_merged_state());
    }
}
