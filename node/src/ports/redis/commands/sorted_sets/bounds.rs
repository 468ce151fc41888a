//! Sorted-set ranges by rank, score or name, and the selection of their members.

use std::ops::{Bound, RangeBounds};

use rumour_crdt::{Fields, Name, Score};

use crate::engine::Engine;
use crate::ports::redis::commands::arguments::{integer, ranks};
use crate::ports::redis::commands::short_requests::FEW_ELEMENTS;
use crate::ports::redis::protocol::{CommandError, parse_score_bound};

/// The bounds of a range.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Bounds<'a> {
    /// The first and the last rank. Negative ranks count from the end.
    Rank(i64, i64),
    Score(Bound<f64>, Bound<f64>),
    Name(Bound<&'a [u8]>, Bound<&'a [u8]>),
    /// No member can lie within these bounds.
    Nowhere,
}

/// The property that the bounds refer to: rank, score or name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum By {
    Rank,
    Score,
    Name,
}

impl<'a> Bounds<'a> {
    pub(crate) fn parse(by: By, min: &'a [u8], max: &'a [u8]) -> Result<Self, CommandError> {
        match by {
            By::Rank => Ok(Self::Rank(integer(min)?, integer(max)?)),
            By::Score => Ok(Self::Score(score_bound(min)?, score_bound(max)?)),
            By::Name => Ok(match (NameBound::parse(min)?, NameBound::parse(max)?) {
                (NameBound::Highest, _) | (_, NameBound::Lowest) => Self::Nowhere,
                (min, max) => Self::Name(min.bound(), max.bound()),
            }),
        }
    }

    /// Calls `visit` with the members in the range, in ascending order, or in descending order if `reverse`
    /// is set.
    fn visit<'f, R>(
        self,
        fields: &'f Fields<Score>,
        reverse: bool,
        visit: impl FnOnce(&mut dyn Iterator<Item = (f64, Name<'f>)>) -> R,
    ) -> R {
        let order = fields.index();
        match (self, reverse) {
            (Self::Nowhere, _) => visit(&mut std::iter::empty()),
            (Self::Score(min, max), false) => visit(&mut order.members_by_score(min, max)),
            (Self::Score(min, max), true) => visit(&mut order.members_by_score(min, max).rev()),
            (Self::Name(min, max), _) if self.is_contiguous(fields) => {
                let mut members = order.members_by_name(min, max);
                if reverse { visit(&mut members.rev()) } else { visit(&mut members) }
            }
            (Self::Name(min, max), _) => {
                let within = |member: &(f64, Name<'_>)| self.has(&member.1);
                let mut members = order.members_by_name(min, max).filter(within);
                if reverse { visit(&mut members.rev()) } else { visit(&mut members) }
            }
            (Self::Rank(start, stop), _) => {
                let ranks = ranks(start, stop, fields.len());
                if reverse {
                    visit(&mut order.members().rev().skip(ranks.start).take(ranks.len()))
                } else {
                    visit(&mut order.members().skip(ranks.start).take(ranks.len()))
                }
            }
        }
    }

    /// Returns whether a name is within the bounds, if they refer to names.
    fn has(self, name: &[u8]) -> bool {
        #[cfg(test)]
        tests::CHECKED_NAMES.set(tests::CHECKED_NAMES.get() + 1);
        match self {
            Self::Name(min, max) => RangeBounds::<[u8]>::contains(&(min, max), name),
            Self::Rank(..) | Self::Score(..) | Self::Nowhere => true,
        }
    }

    /// Returns whether all members between the ends of the range belong to it. If scores differ, names outside the
    /// bounds may lie in between.
    fn is_contiguous(self, fields: &Fields<Score>) -> bool {
        !matches!(self, Self::Name(..))
            || ends(fields.index().members()).is_none_or(|(low, high)| low.0.total_cmp(&high.0).is_eq())
    }

    /// Returns the number of members between the ends of the range, without visiting them.
    fn span(self, fields: &Fields<Score>) -> usize {
        match self {
            Self::Rank(start, stop) => ranks(start, stop, fields.len()).len(),
            Self::Score(min, max) => fields.index().members_by_score(min, max).count(),
            Self::Name(min, max) => fields.index().members_by_name(min, max).count(),
            Self::Nowhere => 0,
        }
    }

    /// Returns the number of members in the range.
    pub(crate) fn count(self, fields: &Fields<Score>) -> usize {
        if self.is_contiguous(fields) {
            self.span(fields)
        } else {
            self.visit(fields, false, |members| members.count())
        }
    }

    /// Returns whether selecting at most `limit` members of a key visits few of them.
    pub(crate) fn visits_few(self, engine: &Engine, key: &[u8], limit: usize) -> bool {
        let visits_few = engine.peek(key, |view| {
            let fields = view.sorted()?;
            Some(limit <= FEW_ELEMENTS && self.is_contiguous(fields) || self.span(fields) <= FEW_ELEMENTS)
        });
        visits_few == Some(true)
    }

    /// Returns at most `limit` members of the range, after skipping the first `skip`. `N` is a borrowed or a copied
    /// name.
    pub(crate) fn select<'f, N: From<Name<'f>>>(
        self,
        fields: &'f Fields<Score>,
        reverse: bool,
        skip: usize,
        limit: usize,
    ) -> Vec<(N, f64)> {
        self.visit(fields, reverse, |members| {
            members.skip(skip).take(limit).map(|(score, name)| (N::from(name), score)).collect()
        })
    }
}

fn ends<T: Copy>(mut members: impl DoubleEndedIterator<Item = T>) -> Option<(T, T)> {
    let first = members.next()?;
    Some((first, members.next_back().unwrap_or(first)))
}

fn score_bound(end: &[u8]) -> Result<Bound<f64>, CommandError> {
    let (end, open) = match end {
        [b'(', end @ ..] => (end, true),
        end => (end, false),
    };
    let end = parse_score_bound(end).ok_or(CommandError::ScoreRange)?;
    Ok(if open { Bound::Excluded(end) } else { Bound::Included(end) })
}

/// One bound of a range of names.
enum NameBound<'a> {
    Lowest,
    Highest,
    At(Bound<&'a [u8]>),
}

impl<'a> NameBound<'a> {
    fn parse(end: &'a [u8]) -> Result<Self, CommandError> {
        match end {
            b"-" => Ok(Self::Lowest),
            b"+" => Ok(Self::Highest),
            [b'[', name @ ..] => Ok(Self::At(Bound::Included(name))),
            [b'(', name @ ..] => Ok(Self::At(Bound::Excluded(name))),
            _ => Err(CommandError::NameRange),
        }
    }

    fn bound(self) -> Bound<&'a [u8]> {
        match self {
            Self::Lowest | Self::Highest => Bound::Unbounded,
            Self::At(bound) => bound,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use rumour_crdt::{ActorId, Hlc, Origin, Stamp};

    use super::*;

    thread_local! {
        /// The number of names that this thread has compared with bounds one by one.
        pub(super) static CHECKED_NAMES: Cell<usize> = const { Cell::new(0) };
    }

    #[test]
    fn counting_and_skipping_by_name_check_no_member_unless_scores_differ() {
        let mut fields = Fields::<Score>::default();
        let bounds = Bounds::Name(Bound::Included(&b"100"[..]), Bound::Unbounded);
        let put = |fields: &mut Fields<Score>, seq: u64, score: f64| {
            let stamp = Stamp { time: Hlc::from_bits(seq), actor: ActorId::new(1), seq };
            let (name, origin) = (format!("{seq:03}"), Origin { stamp, unbroken_since: 0 });
            fields.put(name.as_bytes(), Score(score), None, origin, &mut Fields::delta());
        };
        for seq in 1..300 {
            put(&mut fields, seq, 0.0);
        }
        CHECKED_NAMES.set(0);
        let page: Vec<(Name<'_>, f64)> = bounds.select(&fields, false, 150, 1);
        assert_eq!(page[0].0.as_bytes(), b"250");
        assert_eq!((bounds.count(&fields), CHECKED_NAMES.get()), (200, 0));
        put(&mut fields, 300, 1.0);
        assert_eq!((bounds.count(&fields), CHECKED_NAMES.get()), (201, 201));
    }

    #[test]
    fn ranks_count_from_both_ends_and_are_clamped() {
        for (start, stop, expected) in [
            (0, -1, 0..5),
            (1, 2, 1..3),
            (-2, -1, 3..5),
            (-100, 1, 0..2),
            (3, 100, 3..5),
            (2, 1, 0..0),
            (5, 6, 0..0),
            (-1, -2, 0..0),
            (0, -6, 0..0),
            (i64::MIN, i64::MAX, 0..5),
            (i64::MAX, i64::MIN, 0..0),
        ] {
            assert_eq!(ranks(start, stop, 5), expected, "{start} {stop}");
        }
        assert_eq!(ranks(0, -1, 0), 0..0);
    }
}
