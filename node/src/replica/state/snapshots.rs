//! Merges the parts of a snapshot into the store.

use rumour_crdt::{Hlc, VersionVector};

use super::Replica;
use crate::cluster::slot::slot_of;
use crate::cluster::slot_set::SlotSet;
use crate::replica::snapshot::Part;
use crate::replica::store::Delivery;
use crate::replica::store::invalidations::Hidden;

/// A counter or collection was in use if it was written this shortly before the snapshot.
const IN_USE_MS: u64 = 60_000;

impl Replica {
    /// Merges the entries of a snapshot part that are in `slots`, keeping their stamps. The snapshot was `taken` then.
    pub(crate) fn load_part(&self, part: Part, slots: &SlotSet, taken: Hlc) {
        self.apply_local_invalidations(&part.invalidations);
        let invalidations = self.store.invalidations();
        invalidations.note_folded(part.folded_tags, self.clock.send_time());
        let mut writers = VersionVector::new();
        part.entries.iter().flat_map(|(_, entry)| entry.dots()).for_each(|dot| writers.insert(dot));
        self.remover().sight(writers.iter());
        for (key, mut entry) in part.entries.into_iter().filter(|(key, _)| slots.contains(slot_of(key))) {
            // The store checks incoming entries only against individual tags, not folded ones.
            if invalidations.hides_incoming(&key, entry.stamp(), entry.tags()) == Some(Hidden::ByTag) {
                entry = entry.invalidated();
            }
            let was_in_use =
                entry.contents().is_some() && entry.newest().time.millis() + IN_USE_MS > taken.millis();
            // Pass time zero, because nothing may expire before the peers' clocks have been read.
            self.apply_observed(&key, entry, 0, Delivery::FromSnapshot);
            // A snapshot has no use counts, so a full node would evict these keys as early as any other.
            if was_in_use {
                self.store.access_hints().mark_in_use(&key, self.clock.due_ms());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rumour_crdt::{Entry, Hlc, Tags};

    use super::*;
    use crate::engine::Engine;
    use crate::engine::testing::engine_at;
    use crate::replica::store::invalidations::{Invalidation, Invalidations, Scope};

    #[test]
    fn tag_folded_during_a_round_hides_earlier_copies() {
        let (engine, of_writer) = (engine_at(1, 1_000_000), Invalidations::default());
        let value = Entry::value("old".into(), None, engine.clock.mint(None), None);
        let entries =
            vec![(Bytes::from("key"), value.tagged(Tags::new(vec![0], Vec::new()).expect("it is one")))];
        let invalidate = |tag| Invalidation::new(Scope::Tag(tag), engine.clock.mint(None));
        of_writer.note((0..70_000).map(invalidate), engine.clock.send_time());
        of_writer.swept(of_writer.last(), engine.clock.send_time());
        let (invalidations, folded_tags) =
            (of_writer.after(0, usize::MAX).0, of_writer.folded_since(Hlc::ZERO));
        engine.load_part(Part { invalidations, folded_tags, entries }, &SlotSet::all(), Hlc::ZERO);
        assert_eq!(Engine::offline(engine).get(b"key"), None);
    }
}
