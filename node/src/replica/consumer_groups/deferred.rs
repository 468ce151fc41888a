//! Cursors that a writer has replaced while writes that they rely on were missing.
//!
//! The group delivers their entries again. If the missing writes arrive after all, such a cursor is a rival once more, and
//! shows which of those entries had been acknowledged.

use rumour_crdt::{ActorId, Element, Hlc, Stamp, varint};

use super::{Cursor, Group, Name, Names, Part};

/// The number of deferred cursors at which all are dropped. Those whose writes a crash has lost would stay forever.
const DEFERRED_LIMIT: usize = 8;

impl<'a> Group<'a> {
    /// Returns the deferred cursors that count by now.
    pub(super) fn resumed_cursors(&self) -> Vec<Cursor> {
        self.elements(Part::Deferred).filter_map(|stored| self.resume(stored)).collect()
    }

    /// Returns the deferred cursors that the next writer removes.
    pub(crate) fn spent_cursors(&self) -> Vec<Element<'a>> {
        let is_full = self.elements(Part::Deferred).count() >= DEFERRED_LIMIT;
        self.elements(Part::Deferred).filter(|stored| is_full || self.resume(*stored).is_some()).collect()
    }

    /// Returns the elements that the next writer puts, in order, to defer cursors of the group `name`.
    pub(crate) fn cursors_to_defer(&self, name: &[u8]) -> Vec<(Name, Vec<u8>)> {
        let Some(stored) = self.stream.group_element(&Names::cursor(name)) else { return Vec::new() };
        let concurrent = self.stream.concurrent_puts(stored).unwrap_or_default();
        let earlier = concurrent.iter().filter(|put| put.stamp != stored.stamp);
        let mut puts = Vec::from_iter(earlier.map(|put| (put.stamp, &put.value[..])));
        puts.sort_unstable_by_key(|(stamp, _)| *stamp);
        puts.push((stored.stamp, stored.value));
        puts.retain(|(stamp, value)| {
            !Cursor::decode(value, *stamp, self.stream).basis.is_complete(self.stream.seen())
        });
        let defer = |(stamp, value): (Stamp, &[u8])| {
            let mut encoded = Vec::new();
            for number in [stamp.time.bits(), stamp.actor.get(), stamp.seq] {
                varint::put(&mut encoded, number);
            }
            encoded.extend_from_slice(value);
            (self.names.deferred(stamp.actor), encoded)
        };
        puts.into_iter().map(defer).collect()
    }

    fn resume(&self, stored: Element<'_>) -> Option<Cursor> {
        let mut encoded = stored.value;
        let [time, actor, seq] = [(); 3].map(|()| varint::take(&mut encoded));
        let stamp = Stamp { time: Hlc::from_bits(time), actor: ActorId::new(actor), seq };
        Some(Cursor::decode(encoded, stamp, self.stream))
            .filter(|it| it.basis.is_complete(self.stream.seen()))
    }
}
