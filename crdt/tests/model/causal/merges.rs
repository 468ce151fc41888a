//! Checks the result of a merge, and the conflicts that it reports.

use crdts::CvRDT;
use rumour_crdt::{Contents, Data, Dot, Entry, Kind, Lattice, Merged, Stamp};

use super::oracle::{Change, Element, Seen, What, just_after, seen};
use super::{State, World};
use crate::lattice::{assert_equivalent, joined};

impl World {
    /// Merges two states and checks all guarantees of a single merge.
    pub(crate) fn merge(&mut self, into: &mut State, from: &State) {
        let before = into.clone();
        assert_eq!(into.entry.validate_merge(&from.entry), Ok(()));
        let merged = into.entry.merge(&from.entry);
        into.ids.join(&from.ids);
        into.known.join(&from.known);
        assert_eq!(merged.changed, into.entry != before.entry, "{:?} and {:?}", before.entry, from.entry);
        self.check_conflicts(&before, from, &merged);
        if into.entry.is_delta() {
            return;
        }
        if from.entry.is_delta() {
            let (mut whole, mut settled) = (before.entry.clone(), from.entry.clone());
            settled.settle();
            let _ = whole.merge(&settled);
            assert!(
                whole.equivalent(&into.entry),
                "a delta says what the state of its operations alone says"
            );
        }
    }

    fn check_conflicts(&mut self, before: &State, from: &State, merged: &Merged) {
        let (one, two) = (seen(&self.log, &before.ids), seen(&self.log, &from.ids));
        let mut ids = before.ids;
        ids.join(&from.ids);
        let both = seen(&self.log, &ids);
        let is_rising = one.epoch != both.epoch || two.epoch != both.epoch;
        for (side, own, rival, theirs) in [(before, &one, from, &two), (from, &two, before, &one)] {
            let met = self.met_by(rival);
            if !self.evicted && self.ended(side, own, theirs, both.epoch).any(|dot| !covers(&met, dot)) {
                assert!(merged.conflicts > 0, "a loss was missed: {:?} {:?}", before.entry, from.entry);
                self.count("conflicts between epochs", one.epoch != two.epoch);
                self.count("conflicts between types", one.epoch == two.epoch);
            }
            let is_kept = |id: usize| both.elements.values().flat_map(Element::ops).any(|kept| kept == id);
            let survives =
                own.epoch < both.epoch && own.elements.values().flat_map(Element::ops).any(is_kept);
            self.count("contributions that outlived their epoch", survives);
            self.count(
                "values replaced by contributions",
                own.is_value && both.epoch == just_after(own.epoch),
            );
            if !is_rising && side.ids.is_subset(&rival.ids) {
                assert_eq!(merged.conflicts, 0, "nothing was lost that the winner had not seen");
            }
        }
        if !is_rising {
            assert!(merged.conflicts == 0 || matches!(one.kind, Some(Kind::Map | Kind::SortedSet)));
            self.count("conflicts of elements", merged.conflicts > 0);
        }
    }

    /// Returns the writes that a state knows of, if only through their removal.
    fn met_by(&self, state: &State) -> Vec<Dot> {
        let mut met = Vec::new();
        for op in state.known.iter().map(|id| &self.log[id]) {
            met.extend([op.stamp.dot(), op.epoch.dot()]);
            if let Some(Change::Kill(kills)) = op.change() {
                met.extend(kills.iter().map(|id| self.log[id].stamp.dot()));
            }
        }
        met
    }

    /// Returns the writes of `side` that end when a merge with `rival` raises the epoch to `epoch`. A delete is
    /// lost only to a later replacement of the key.
    fn ended(&self, side: &State, own: &Seen, rival: &Seen, epoch: Stamp) -> impl Iterator<Item = Dot> {
        let is_written =
            |id: usize| self.log[id].stamp == own.epoch && matches!(self.log[id].what, What::Write { .. });
        let is_replaced = own.epoch < rival.epoch || own.is_value && own.epoch < epoch;
        let written = side.ids.iter().filter(move |id| is_replaced && is_written(*id));
        let began = |id: usize| self.log[self.log[id].birth().unwrap_or(id)].stamp;
        let contributed = own.elements.values().flat_map(Element::ops).filter(move |id| began(*id) <= epoch);
        Vec::from_iter(written.chain(contributed).map(|id| self.log[id].stamp.dot())).into_iter()
    }

    /// Asserts that two routes to the same operations led to the same state, apart from dots below its epoch.
    /// Those have no effect, and one exchange of the states equalises them.
    pub(crate) fn assert_same(&self, one: &State, two: &State) {
        let expected = seen(&self.log, &one.ids);
        expected.assert_is(&one.entry);
        expected.assert_is(&two.entry);
        for op in self.log.iter().filter(|op| op.stamp > expected.epoch) {
            if matches!(op.what, What::Contribution { change: Change::Put { .. }, .. })
                && one.ids.iter().any(|id| self.log[id].stamp == op.stamp)
            {
                assert!(has_seen(&one.entry, op.stamp.dot()) && has_seen(&two.entry, op.stamp.dot()));
            }
        }
        let (there, back) = (joined(&one.entry, &two.entry), joined(&two.entry, &one.entry));
        expected.assert_is(&there);
        assert_equivalent(&there, &back);
        assert_eq!(there.version(), back.version());
    }
}

/// Knowing of an actor's later write counts as having seen its earlier writes.
fn covers(met: &[Dot], dot: Dot) -> bool {
    met.iter().any(|other| other.actor == dot.actor && other.seq >= dot.seq)
}

fn has_seen(entry: &Entry, dot: Dot) -> bool {
    match entry.contents().map(Contents::data) {
        Some(Data::Values(fields) | Data::Map(fields)) => fields.seen().contains(dot),
        Some(Data::Set(fields)) => fields.seen().contains(dot),
        Some(Data::SortedSet(fields)) => fields.seen().contains(dot),
        Some(Data::Counter(_)) | None => false,
    }
}
