//! Secondary indexes that are maintained alongside the elements of a collection.

use std::cmp::Ordering;
use std::ops::{Bound, Range};

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use super::tree::{Record, Tree};
use super::{Field, FieldName, Name, Payload};

/// A secondary index that is notified of every change to a collection's elements.
pub trait Index<P> {
    /// Called before the element changes.
    fn leaves(&mut self, name: &FieldName, field: &Field<P>);

    /// Called after the element has changed.
    fn enters(&mut self, name: &FieldName, field: &Field<P>);

    /// Like [`leaves`](Self::leaves). An index that overrides this saves allocating the name.
    fn leaves_named(&mut self, name: Name<'_>, field: &Field<P>) {
        self.leaves(&name.to_shared(), field);
    }

    /// Like [`enters`](Self::enters). An index that overrides this saves allocating the name.
    fn enters_named(&mut self, name: Name<'_>, field: &Field<P>) {
        self.enters(&name.to_shared(), field);
    }

    /// Returns the heap usage of the index in bytes.
    fn index_bytes(&self) -> usize {
        0
    }
}

impl<P> Index<P> for () {
    fn leaves(&mut self, _: &FieldName, _: &Field<P>) {}

    fn enters(&mut self, _: &FieldName, _: &Field<P>) {}

    fn leaves_named(&mut self, _: Name<'_>, _: &Field<P>) {}

    fn enters_named(&mut self, _: Name<'_>, _: &Field<P>) {}
}

/// A sorted set score: any float except NaN. Scores are totally ordered, and -0 equals 0.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(transparent)]
pub struct Score(pub f64);

impl<'de> Deserialize<'de> for Score {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let score = f64::deserialize(deserializer)?;
        if score.is_nan() { Err(D::Error::custom("a score is not a number")) } else { Ok(Self(score)) }
    }
}

impl PartialEq for Score {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Score {}

impl PartialOrd for Score {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Score {
    fn cmp(&self, other: &Self) -> Ordering {
        // Adding 0.0 turns -0 into 0, so that both zeros compare equal.
        (self.0 + 0.0).total_cmp(&(other.0 + 0.0))
    }
}

impl Payload for Score {
    type Index = ScoreOrder;

    fn heap_bytes(&self) -> usize {
        // Each member also has an entry in the score index.
        size_of::<(Score, FieldName)>()
    }

    #[inline]
    fn write_compact(&self, out: &mut Vec<u8>) -> bool {
        out.extend_from_slice(&self.0.to_le_bytes());
        true
    }

    #[inline]
    fn read_compact(from: &mut &[u8]) -> Option<Self> {
        Some(Self(f64::from_le_bytes(from.split_off(..size_of::<f64>())?.try_into().ok()?)))
    }
}

impl Field<Score> {
    /// Returns the put score (or zero) plus the increments. Opposite infinities sum to zero.
    pub fn score(&self) -> f64 {
        let put = self.top().map_or(0.0, |put| put.value.0);
        let sum = put + self.counter().map_or(0.0, |counter| counter.total().to_f64());
        if sum.is_nan() { 0.0 } else { sum }
    }
}

/// The members of a sorted set, ordered by score and then by name. Its iterators skip and count members
/// without visiting each one.
#[derive(Clone, Debug, Default)]
pub struct ScoreOrder {
    members: Tree<()>,
}

const SIGN: u64 = 1 << 63;

/// Returns a number that sorts as the score does.
fn key_of(score: f64) -> u64 {
    let bits = (score + 0.0).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

#[inline]
fn score_of(key: u64) -> f64 {
    f64::from_bits(if key & SIGN == 0 { !key } else { key & !SIGN })
}

#[inline]
fn scored(record: Record<'_, ()>) -> (f64, Name<'_>) {
    (score_of(record.key()), record.name())
}

fn lent(record: Record<'_, ()>) -> (f64, &FieldName) {
    (score_of(record.key()), record.lend(|| ()).0)
}

impl ScoreOrder {
    /// Iterates over all members in ascending order.
    pub fn members(&self) -> impl DoubleEndedIterator<Item = (f64, Name<'_>)> {
        self.members.between(0..self.members.len(), scored)
    }

    /// Iterates in ascending order over the members whose scores are within the bounds.
    pub fn members_by_score(
        &self,
        min: Bound<f64>,
        max: Bound<f64>,
    ) -> impl DoubleEndedIterator<Item = (f64, Name<'_>)> {
        self.members.between(self.ranks_by_score(min, max), scored)
    }

    /// Iterates in ascending order over the members whose names are within the bounds. Intended for sets
    /// whose members all have the same score. Otherwise `min` applies to the names with the lowest score and
    /// `max` to the names with the highest.
    pub fn members_by_name(
        &self,
        min: Bound<&[u8]>,
        max: Bound<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = (f64, Name<'_>)> {
        self.members.between(self.ranks_by_name(min, max), scored)
    }

    /// Returns the number of members ordered before the given score and name.
    pub fn rank_of(&self, score: f64, name: &[u8]) -> usize {
        self.members.rank(key_of(score), name, false)
    }

    /// Like [`members`](Self::members), at the [cost of references](crate::Fields#references).
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (f64, &FieldName)> {
        self.members.between(0..self.members.len(), lent)
    }

    /// Like [`members_by_score`](Self::members_by_score), at the [cost of references](crate::Fields#references).
    pub fn by_score(
        &self,
        min: Bound<f64>,
        max: Bound<f64>,
    ) -> impl DoubleEndedIterator<Item = (f64, &FieldName)> {
        self.members.between(self.ranks_by_score(min, max), lent)
    }

    /// Like [`members_by_name`](Self::members_by_name), at the [cost of references](crate::Fields#references).
    pub fn by_name(
        &self,
        min: Bound<&[u8]>,
        max: Bound<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = (f64, &FieldName)> {
        self.members.between(self.ranks_by_name(min, max), lent)
    }

    /// Like [`rank_of`](Self::rank_of).
    pub fn rank(&self, score: f64, name: &FieldName) -> usize {
        self.rank_of(score, name)
    }

    fn ranks_by_score(&self, min: Bound<f64>, max: Bound<f64>) -> Range<usize> {
        self.ranks(min, max, |score, _, inclusive| self.members.rank_of_key(key_of(score), inclusive))
    }

    fn ranks_by_name(&self, min: Bound<&[u8]>, max: Bound<&[u8]>) -> Range<usize> {
        self.ranks(min, max, |name, end, inclusive| {
            self.members.at(end).map_or(0, |end| self.members.rank(end.key(), name, inclusive))
        })
    }

    /// `rank` receives a bound, the rank of the member at that end of the set, and whether to count the members
    /// that equal the bound.
    fn ranks<B>(&self, min: Bound<B>, max: Bound<B>, rank: impl Fn(B, usize, bool) -> usize) -> Range<usize> {
        let len = self.members.len();
        let last = self.members.len().saturating_sub(1);
        let start = match min {
            Bound::Unbounded => 0,
            Bound::Included(min) => rank(min, 0, false),
            Bound::Excluded(min) => rank(min, 0, true),
        };
        start..match max {
            Bound::Unbounded => len,
            Bound::Included(max) => rank(max, last, true),
            Bound::Excluded(max) => rank(max, last, false),
        }
    }
}

impl Index<Score> for ScoreOrder {
    fn leaves(&mut self, name: &FieldName, field: &Field<Score>) {
        self.leaves_named(name.into(), field);
    }

    fn enters(&mut self, name: &FieldName, field: &Field<Score>) {
        self.enters_named(name.into(), field);
    }

    fn leaves_named(&mut self, name: Name<'_>, field: &Field<Score>) {
        if field.is_visible() {
            self.members.remove(key_of(field.score()), &name);
        }
    }

    fn enters_named(&mut self, name: Name<'_>, field: &Field<Score>) {
        if field.is_visible() {
            self.members.insert(key_of(field.score()), name);
        }
    }

    fn index_bytes(&self) -> usize {
        self.members.heap_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fields::Fields;
    use crate::{ActorId, Hlc, Origin, Stamp};

    fn sorted(members: &[(f64, &str)]) -> Fields<Score> {
        let mut fields = Fields::default();
        for (score, name) in members {
            put(&mut fields, name, *score);
        }
        fields
    }

    fn put(fields: &mut Fields<Score>, name: &str, score: f64) {
        let seq = fields.tops().map(|dot| dot.seq).max().unwrap_or(0) + 1;
        let stamp = Stamp { time: Hlc::from_parts(seq, 0), actor: ActorId::new(1), seq };
        let origin = Origin { stamp, unbroken_since: 0 };
        fields.put(name.as_bytes(), Score(score), None, origin, &mut Fields::delta());
    }

    fn names<'a>(members: impl Iterator<Item = (f64, &'a FieldName)>) -> String {
        members.map(|(_, name)| String::from_utf8_lossy(name).into_owned()).collect()
    }

    #[test]
    fn score_range_includes_all_members_with_equal_score() {
        use Bound::{Excluded, Included, Unbounded};
        let members = [(f64::NEG_INFINITY, "a"), (-0.0, "b"), (0.0, ""), (1.0, "c"), (f64::INFINITY, "d")];
        let fields = sorted(&members);
        let order = fields.index();
        for (min, max, expected) in [
            (Unbounded, Unbounded, "abcd"),
            (Included(f64::NEG_INFINITY), Included(f64::INFINITY), "abcd"),
            (Excluded(f64::NEG_INFINITY), Excluded(f64::INFINITY), "bc"),
            (Excluded(f64::INFINITY), Unbounded, ""),
            (Unbounded, Excluded(f64::NEG_INFINITY), ""),
            (Included(0.0), Included(-0.0), "b"),
            (Excluded(0.0), Included(1.0), "c"),
            (Excluded(0.0), Excluded(0.0), ""),
            (Included(1.0), Excluded(1.0), ""),
            (Included(1.0), Included(0.0), ""),
        ] {
            assert_eq!(names(order.by_score(min, max)), expected, "{min:?} {max:?}");
        }
        assert_eq!(order.by_score(Included(0.0), Included(0.0)).count(), 2);
        assert_eq!(names(order.by_score(Unbounded, Unbounded).rev()), "dcba");
        assert_eq!(order.rank(1.0, &b"c"[..].into()), 3);
    }

    #[test]
    fn name_range_selects_members_within_one_score() {
        use Bound::{Excluded, Included, Unbounded};
        let fields = sorted(&[(2.0, "a"), (2.0, "b"), (2.0, "c")]);
        for (min, max, expected) in [
            (Unbounded, Unbounded, "abc"),
            (Included(&b"b"[..]), Unbounded, "bc"),
            (Excluded(&b"a"[..]), Excluded(&b"c"[..]), "b"),
            (Excluded(&b"b"[..]), Excluded(&b"b"[..]), ""),
            (Included(&b"c"[..]), Included(&b"a"[..]), ""),
            (Unbounded, Excluded(&b"a"[..]), ""),
        ] {
            assert_eq!(names(fields.index().by_name(min, max)), expected, "{min:?} {max:?}");
        }
        assert_eq!(names(sorted(&[]).index().by_name(Unbounded, Unbounded)), "");
    }

    #[test]
    fn counting_and_skipping_read_no_member_in_between() {
        let (fields, reads) = (sorted(&[(1.0, "a"), (2.0, "b"), (3.0, "c")]), std::cell::Cell::new(0));
        let members = || fields.index().members.between(0..3, |_| reads.set(reads.get() + 1));
        assert_eq!((members().count(), reads.get()), (3, 0));
        assert_eq!((members().nth(2), reads.get()), (Some(()), 1));
        assert_eq!((members().nth_back(2), reads.get()), (Some(()), 2));
    }

    #[test]
    fn overwritten_element_keeps_its_position() {
        let mut fields = sorted(&[(1.0, "a"), (2.0, "b"), (3.0, "c")]);
        put(&mut fields, "a", 9.0);
        assert_eq!(fields.at(0, 0).map(|(name, field)| (&name[..], field.score())), Some((&b"a"[..], 9.0)));
        assert_eq!(names(fields.index().iter()), "bca");
    }
}
