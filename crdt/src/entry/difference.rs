//! Rebuilds another replica's large entry from a similar one, with traffic that follows their difference.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::sketch::{CELLS_MAX, CELLS_MIN, Cells, cells_for};
use super::{Body, Entry};
use crate::Stamp;

/// The approximate traffic for finding one differing element.
const SEARCH_BYTES: usize = 32;
/// Maximum number of answers that do not reduce the difference, as happens if the entry changes too fast.
const SETBACKS_LIMIT: usize = 8;

/// A copy of an entry that is being turned into another replica's.
///
/// Send its [`sketch`](Self::sketch), let the other replica answer with [`Entry::difference`], and
/// [`apply`](Self::apply) the answer, until the copy is complete. The other replica keeps no state, and its entry may
/// change between the rounds. Each step takes time linear in the number of elements.
#[derive(Debug)]
pub struct Reconstruction {
    entry: Entry,
    cells: usize,
    setbacks: usize,
    /// Whether the copy has any data from the other replica.
    has_received: bool,
}

/// A summary of an entry, from which another replica finds the elements that differ.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Sketch {
    /// The stamp of the entry's value, if it has one.
    value: Option<Stamp>,
    cells: Cells,
}

/// The answer to a [`Sketch`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Difference(Answer);

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Answer {
    /// The sketch is too small for about this many differing elements.
    Estimate(usize),
    Excerpt {
        /// The entry with all its dots, but only elements that the receiver lacks.
        entry: Entry,
        /// The sorted fingerprints of the elements that only the receiver has.
        surplus: Vec<u64>,
        /// Number of lacking elements that did not fit.
        omitted: usize,
        /// The fingerprint of the complete contents.
        fingerprint: u64,
    },
    WithoutValue(Entry),
    Whole(Entry),
}

impl Reconstruction {
    /// Starts from the local state of the key.
    pub fn new(mut entry: Entry) -> Self {
        entry.expand();
        Self { entry, cells: CELLS_MIN, setbacks: 0, has_received: false }
    }

    /// Continues from the `current` local state, unless that would discard received data. Call this between rounds.
    ///
    /// An old copy of a busy key differs more in each round, so that the next sketch is too small again. It also keeps
    /// every chunk in memory that the writes have replaced.
    pub fn refresh(&mut self, current: impl FnOnce() -> Option<Entry>) {
        if !self.has_received
            && let Some(entry) = current()
        {
            self.entry = entry;
            self.entry.expand();
        }
    }

    /// Returns the request for the next round.
    pub fn sketch(&self) -> Sketch {
        let cells = self.entry.contents().map(|contents| Cells::of(contents, self.cells));
        Sketch { value: self.entry.stamp_of_value(), cells: cells.unwrap_or_default() }
    }

    /// Applies the answer to the latest sketch. Returns whether the copy now equals the entry that answered, or `None`
    /// if that entry must be transferred whole. Further rounds bring a complete copy up to date.
    pub fn apply(&mut self, Difference(answer): Difference) -> Option<bool> {
        self.has_received |= !matches!(answer, Answer::Estimate(_));
        let mut cells = CELLS_MIN;
        match answer {
            Answer::Estimate(differing) => cells = cells_for(differing).max(self.cells * 3 / 2),
            Answer::Excerpt { entry, surplus, omitted, fingerprint } => {
                let ours = self.entry.contents().filter(|contents| !contents.is_delta())?;
                let contents = ours
                    .replacing(
                        |element| surplus.binary_search(&element.fingerprint).is_ok(),
                        entry.contents()?,
                    )
                    .filter(|contents| omitted > 0 || contents.fingerprint() == fingerprint)?;
                self.entry = entry.with_contents(contents);
                cells = cells_for(omitted);
            }
            Answer::WithoutValue(entry) if Some(entry.stamp) == self.entry.stamp_of_value() => {
                self.entry = Entry { body: self.entry.body.clone(), ..entry };
            }
            Answer::WithoutValue(_) => return None,
            Answer::Whole(entry) => {
                self.entry = entry;
                self.entry.expand();
            }
        }
        self.setbacks += usize::from(cells >= self.cells);
        self.cells = cells.min(CELLS_MAX);
        (cells <= CELLS_MAX && self.setbacks <= SETBACKS_LIMIT).then_some(cells == CELLS_MIN)
    }

    /// Returns the copy. Merging an incomplete one would remove the elements that it still lacks.
    pub fn into_entry(self) -> Entry {
        self.entry
    }
}

impl Entry {
    /// Answers the sketch of a [`Reconstruction`] with at most about `bytes_limit` bytes of elements. Returns `None`
    /// if this entry must be transferred whole.
    pub fn difference(&self, sketch: Sketch, bytes_limit: usize) -> Option<Difference> {
        if self.is_delta() {
            return None;
        }
        if sketch.value.is_some() && sketch.value == self.stamp_of_value() {
            let mut entry = self.clone();
            entry.expand();
            entry.body = Body::Value(Bytes::new());
            return Some(Difference(Answer::WithoutValue(entry)));
        }
        let whole_if_cheaper = |differing: usize| {
            let is_cheaper = self.payload_bytes() <= bytes_limit.min(differing.saturating_mul(SEARCH_BYTES));
            is_cheaper.then(|| Answer::Whole(self.clone()))
        };
        let Some(contents) = self.contents().filter(|_| sketch.cells.is_valid()) else {
            return whole_if_cheaper(CELLS_MIN).map(Difference);
        };
        let mut differing = match sketch.cells.differing(contents) {
            Ok(differing) => differing,
            Err(count) => {
                return Some(Difference(whole_if_cheaper(count).unwrap_or(Answer::Estimate(count))));
            }
        };

        let mut room = bytes_limit;
        let mut omitted = 0;
        let part = contents.selected(|element| {
            if !differing.remove(&element.fingerprint) {
                return false;
            }
            let fits = element.bytes <= room;
            if fits {
                room -= element.bytes;
            } else {
                omitted += 1;
            }
            fits
        })?;
        let excerpt = Answer::Excerpt {
            entry: self.with_contents(part),
            surplus: Vec::from_iter(differing),
            omitted,
            fingerprint: contents.fingerprint(),
        };
        (omitted == 0 || room < bytes_limit).then_some(Difference(excerpt))
    }

    fn stamp_of_value(&self) -> Option<Stamp> {
        matches!(self.body, Body::Value(_)).then_some(self.stamp)
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::{ActorId, Contents, Data, Fields, Hlc, Kind, Origin};

    fn set_of(members: Range<u64>) -> Entry {
        let stamp = |seq| Stamp { time: Hlc::from_bits(seq), actor: ActorId::new(1), seq };
        let mut contents = Contents::new(Kind::Set);
        for member in members {
            let origin = Origin { stamp: stamp(member + 2), unbroken_since: 0 };
            if let Data::Set(set) = contents.data_mut(origin.stamp) {
                set.put(&member.to_le_bytes(), (), None, origin, &mut Fields::delta());
            }
        }
        Entry::from_parts(stamp(1), [], Body::Tombstone, None).with_contents(contents)
    }

    fn round(copy: &mut Reconstruction, theirs: &Entry) -> Option<bool> {
        copy.apply(theirs.difference(copy.sketch(), usize::MAX)?)
    }

    #[test]
    fn refreshed_copy_keeps_up_with_a_busy_key_and_keeps_received_data() {
        let mut copy = Reconstruction::new(set_of(0..1_000));
        assert_eq!(round(&mut copy, &set_of(0..1_300)), Some(false));

        let theirs = set_of(0..2_200);
        copy.refresh(|| Some(set_of(0..2_000)));
        assert_eq!(round(&mut copy, &theirs), Some(true));

        copy.refresh(|| Some(set_of(0..1)));
        assert_eq!(copy.into_entry().version(), theirs.version());
    }
}
