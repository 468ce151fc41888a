//! The writes that this node has merged, by slot.
//!
//! A merged write that the node no longer holds was removed, so a copy of it that arrives later is dead. The set
//! must never contain a write that was not merged, because that write would be deleted everywhere. It may lack
//! any write, which only keeps some tombstones longer.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rumour_crdt::{ActorId, Dot, DotSet, Hlc, Stamp};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::base::lock_order::{Mutex, RwLock, rank};
use crate::cluster::slot_set::SlotSet;

/// Maximum number of layers. There are several only while slots have different histories.
const LAYERS_LIMIT: usize = 64;
/// Maximum number of runs of dots in a layer. Each incarnation that ever wrote takes at least one.
const RUNS_LIMIT: usize = 16 * 1024;

/// Writes that are merged in each of some slots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Layer {
    pub(crate) slots: SlotSet,
    pub(crate) dots: DotSet,
}

/// The union of some layers. Its lock may be taken under any other.
#[derive(Default)]
pub(crate) struct MergedWrites {
    layers: RwLock<Vec<Layer>, rank::MergedWrites>,
    /// The bits of a time that no merged write exceeds. It lets new writes pass without the lock.
    until: AtomicU64,
    /// While members are absent, the merged writes when the last of them went.
    before_absence: Mutex<Vec<Layer>, rank::WritesBeforeAbsence>,
    /// The members that have gone since all were last present.
    absent: Mutex<BTreeSet<ActorId>>,
}

impl Layer {
    fn contains(&self, other: &Self) -> bool {
        (&other.slots & &!&self.slots).is_empty() && !self.dots.clone().join(&other.dots)
    }
}

impl MergedWrites {
    /// Adds a layer. `clock` is this node's clock, which must be past all its writes.
    pub(crate) fn add(&self, layer: Layer, clock: Hlc) {
        if layer.slots.is_empty() || layer.dots.is_empty() {
            return;
        }
        let mut layers = self.layers.write();
        if layers.iter().any(|known| known.contains(&layer)) {
            return;
        }
        let mut added = layer;
        for known in layers.iter().filter(|known| (&added.slots & &!&known.slots).is_empty()) {
            added.dots.join(&known.dots);
        }
        if added.dots.runs() > RUNS_LIMIT {
            return;
        }
        layers.retain(|known| !added.contains(known));
        if layers.len() >= LAYERS_LIMIT
            && let Some(narrowest) = (0..layers.len()).min_by_key(|at| layers[*at].slots.len())
        {
            layers.swap_remove(narrowest);
        }
        layers.push(added);
        self.until.fetch_max(clock.bits(), Relaxed);
    }

    /// Forgets the writes of all slots except these.
    pub(crate) fn retain(&self, slots: &SlotSet) {
        self.layers.write().retain_mut(|layer| {
            layer.slots = &layer.slots & slots;
            !layer.slots.is_empty()
        });
    }

    /// Records that one of the `absent` members has just become absent.
    pub(crate) fn begin_absence(&self, absent: impl IntoIterator<Item = ActorId>) {
        self.absent.lock().extend(absent);
        *self.before_absence.lock() = self.layers();
    }

    pub(crate) fn end_absences(&self) {
        self.before_absence.lock().clear();
        self.absent.lock().clear();
    }

    /// Returns whether an absent member may hold a write that precedes one of `dots` and lies in a gap of the merged
    /// writes. An entry names only each writer's latest write, so that one may have been to the same key.
    pub(crate) fn has_gap_before(&self, slot: usize, mut dots: impl Iterator<Item = Dot>) -> bool {
        let before_absence = self.before_absence.lock();
        if before_absence.is_empty() {
            return false;
        }
        let layers = self.layers.read();
        dots.any(|Dot { actor, seq }| {
            let has_slot = |layer: &&Layer| layer.slots.contains(slot as u16);
            let mut runs: SmallVec<_, 4> =
                layers.iter().filter(has_slot).flat_map(|layer| layer.dots.runs_of(actor)).collect();
            runs.sort_unstable();
            // A slot that was gained later without a source has lost its earlier writes, and can never cover them.
            let was_held = before_absence.iter().filter(has_slot).any(|layer| layer.dots.last_of(actor) > 0);
            let start = runs.first().filter(|_| !was_held).map_or(0, |(first, _)| first - 1);
            let end = runs
                .iter()
                .fold(start, |end, (first, last)| if first - 1 <= end { end.max(*last) } else { end });
            // An absent writer has all its own writes, also in a gap before a run that a peer has passed on since.
            let was_known = before_absence.iter().any(|layer| end < layer.dots.last_of(actor));
            end < seq && (was_known || self.absent.lock().contains(&actor))
        })
    }

    /// Returns whether the first `count` writes of a writer are merged in a slot.
    pub(crate) fn contains_first(&self, slot: u16, writer: ActorId, count: u64) -> bool {
        let has_all = |layer: &Layer| {
            layer.slots.contains(slot)
                && layer.dots.runs_of(writer).any(|(first, last)| first <= 1 && last >= count)
        };
        count == 0 || self.layers.read().iter().any(has_all)
    }

    pub(crate) fn layers(&self) -> Vec<Layer> {
        self.layers.read().clone()
    }

    #[inline]
    pub(crate) fn contains(&self, slot: usize, write: Stamp) -> bool {
        write.time.bits() <= self.until.load(Relaxed) && self.contains_all(slot, [write.dot()])
    }

    pub(crate) fn contains_all(&self, slot: usize, dots: impl IntoIterator<Item = Dot>) -> bool {
        let layers = self.layers.read();
        let has =
            |dot| layers.iter().any(|layer| layer.slots.contains(slot as u16) && layer.dots.contains(dot));
        dots.into_iter().all(has)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(merged: &MergedWrites, slots: &[u16], first: u64, last: u64) {
        let mut dots = DotSet::default();
        dots.insert_range(ActorId::new(1), first, last);
        merged.add(Layer { slots: slots.iter().copied().collect(), dots }, Hlc::MAX);
    }

    fn seqs(merged: &MergedWrites, slot: usize) -> Vec<u64> {
        (1..10).filter(|seq| merged.contains_all(slot, [Dot { actor: ActorId::new(1), seq: *seq }])).collect()
    }

    #[test]
    fn gap_matters_only_if_an_absent_member_may_have_received_its_writes() {
        let merged = MergedWrites::default();
        let has_gap =
            |slot, seq| merged.has_gap_before(slot, [Dot { actor: ActorId::new(1), seq }].into_iter());
        add(&merged, &[1], 1, 2);
        merged.begin_absence([]);
        add(&merged, &[1, 2], 5, 9);
        assert!(!has_gap(1, 6) && !has_gap(2, 6));
        merged.begin_absence([]);
        assert_eq!([has_gap(1, 2), has_gap(1, 6), has_gap(2, 6)], [false, true, true]);
        add(&merged, &[1, 3], 3, 4);
        assert!(!has_gap(1, 6));
    }

    #[test]
    fn absent_writer_can_fill_a_gap_that_appears_after_it_has_gone() {
        let merged = MergedWrites::default();
        let writer = ActorId::new(1);
        add(&merged, &[1], 1, 2);
        merged.begin_absence([writer]);
        add(&merged, &[1], 5, 9);
        let has_gap = |seq| merged.has_gap_before(1, [Dot { actor: writer, seq }].into_iter());
        assert_eq!([2, 6].map(has_gap), [false, true]);
    }

    #[test]
    fn slots_keep_their_own_histories_until_a_layer_covers_them() {
        let merged = MergedWrites::default();
        add(&merged, &[1], 1, 2);
        add(&merged, &[1, 2], 5, 6);
        assert_eq!([1, 2, 3].map(|slot| seqs(&merged, slot)), [vec![1, 2, 5, 6], vec![5, 6], vec![]]);
        add(&merged, &[1, 2], 1, 4);
        assert_eq!((merged.layers().len(), seqs(&merged, 2).len()), (1, 6));
        merged.retain(&[2].into_iter().collect());
        assert_eq!([1, 2].map(|slot| seqs(&merged, slot).len()), [0, 6]);
    }
}
