//! Tracks each actor's latest increment in a large collection, so that a delete need not read the elements.

use super::Field;
use crate::{Counter, Dot, DotSet};

/// The latest increment of each actor that any element has ever held, sorted by actor.
#[derive(Clone, Default)]
pub(super) struct LatestIncrements(Vec<Increment>);

#[derive(Clone, Copy)]
struct Increment {
    dot: Dot,
    /// Whether an element is known to hold it still.
    is_held: bool,
}

impl LatestIncrements {
    /// Must precede each change of an element.
    #[inline]
    pub(super) fn remove<P>(&mut self, field: &Field<P>) {
        if let Some(counter) = field.counter() {
            self.note(counter, false);
        }
    }

    /// Must follow each change of an element that stays.
    #[inline]
    pub(super) fn insert<P>(&mut self, field: &Field<P>) {
        if let Some(counter) = field.counter() {
            self.note(counter, true);
        }
    }

    /// Returns the dots that, together with `seen`, show each actor's latest contribution. Returns `None` if an
    /// increment was removed without a trace in `seen`, so that only the elements show which is the latest now.
    pub(super) fn beyond<'a>(&'a self, seen: &DotSet) -> Option<impl Iterator<Item = Dot> + use<'a>> {
        let is_known =
            |latest: &Increment| latest.is_held || latest.dot.seq <= seen.last_of(latest.dot.actor);
        let held = self.0.iter().filter(|latest| latest.is_held).map(|latest| latest.dot);
        self.0.iter().all(is_known).then_some(held)
    }

    fn note(&mut self, counter: &Counter, is_held: bool) {
        for dot in counter.tops() {
            match self.0.binary_search_by_key(&dot.actor, |latest| latest.dot.actor) {
                Ok(at) if self.0[at].dot.seq > dot.seq => {}
                Ok(at) => self.0[at] = Increment { dot, is_held },
                Err(at) => self.0.insert(at, Increment { dot, is_held }),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::fields::tests::by;
    use crate::{Amount, Fields};

    #[test]
    fn latest_increment_is_known_without_reading_the_elements() {
        let mut fields = Fields::<()>::default();
        for seq in 1..=400_u64 {
            fields.add(&(seq % 200).to_le_bytes(), Amount::Integer(1), by(seq, 1, seq), &mut Fields::delta());
        }
        assert!(fields.tops().count() <= 2);
        assert_eq!(fields.tops().map(|dot| dot.seq).max(), Some(400));

        fields.edit(&0_u64.to_le_bytes(), |field| field.counter = None);
        assert_eq!(fields.tops().map(|dot| dot.seq).max(), Some(399));
    }
}
