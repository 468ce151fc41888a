//! The calls that read a key.

use std::ops::{Bound, Range, RangeInclusive};

use bytes::Bytes;
use rumour_crdt::{Fields, List, Member, Name, ValueType};
use serde::{Deserialize, Serialize};

use super::Reply;
use crate::engine::{Engine, Ttl, View, registers_of, siblings_of};
use crate::replica::error::CacheError;

#[derive(Serialize, Deserialize)]
pub(in crate::api::cache) enum Query<'a> {
    Value,
    Expiry,
    Number,
    Siblings,
    Field(&'a [u8]),
    FieldExpiry(&'a [u8]),
    Entries,
    MapLen,
    Contains(&'a [u8]),
    Members,
    SetLen,
    Score(&'a [u8]),
    Rank(&'a [u8], Order),
    ByRank(RangeInclusive<usize>, Order),
    ByScore(RangeInclusive<f64>, Order),
    SortedLen,
    Elements(Range<usize>),
    ListLen,
    Estimate,
    Registers,
    Versioned,
}

/// The direction in which a sorted set is read.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(in crate::api::cache) enum Order {
    Ascending,
    Descending,
}

impl Order {
    /// Returns the members that have these ranks in this order.
    fn select<'a>(
        self,
        ascending: Option<impl DoubleEndedIterator<Item = (f64, Name<'a>)>>,
        ranks: &RangeInclusive<usize>,
    ) -> Vec<(Bytes, f64)> {
        let Some(members) = ascending else { return Vec::new() };
        let wanted = ranks.end().saturating_add(1).saturating_sub(*ranks.start());
        match self {
            Self::Ascending => members.skip(*ranks.start()).take(wanted).map(owned).collect(),
            Self::Descending => members.rev().skip(*ranks.start()).take(wanted).map(owned).collect(),
        }
    }
}

impl Query<'_> {
    /// Returns the type that the key must have, or `None` if any type will do.
    pub(super) fn wanted_type(&self) -> Option<ValueType> {
        Some(match self {
            Self::Value | Self::Expiry | Self::Versioned => return None,
            Self::Number => ValueType::String,
            Self::Siblings => ValueType::Values,
            Self::Field(_) | Self::FieldExpiry(_) | Self::Entries | Self::MapLen => ValueType::Map,
            Self::Contains(_) | Self::Members | Self::SetLen => ValueType::Set,
            Self::Score(_) | Self::Rank(..) | Self::ByRank(..) | Self::ByScore(..) | Self::SortedLen => {
                ValueType::SortedSet
            }
            Self::Elements(_) | Self::ListLen => ValueType::List,
            Self::Estimate | Self::Registers => ValueType::HyperLogLog,
        })
    }

    /// Reads the local state of the key.
    pub(super) fn apply(&self, engine: &Engine, key: &[u8]) -> Result<Reply, CacheError> {
        let answer = |view: Option<View<'_>>| view.map_or(Ok(Reply::Missing), |view| self.answer(view));
        match self {
            Self::Versioned => Ok(Reply::Versioned(engine.get_versioned(key).map(Box::new))),
            Self::Estimate => Ok(engine.estimate_distinct(key)?.map_or(Reply::Missing, Reply::Estimate)),
            Self::Expiry => engine.inspect(key, answer),
            _ => engine.read(key, answer),
        }
    }

    fn answer(&self, view: View<'_>) -> Result<Reply, CacheError> {
        // `registers_of` checks the type itself, because it also accepts a string.
        let wanted = self.wanted_type().filter(|wanted| *wanted != ValueType::HyperLogLog);
        if let Some(wanted) = wanted.filter(|wanted| *wanted != view.value_type()) {
            return Err(CacheError::wrong_type(wanted));
        }
        Ok(match self {
            Self::Value | Self::Number => Reply::Text(view.text()),
            Self::Expiry => match view.ttl() {
                Ttl::Missing => Reply::Missing,
                Ttl::Persistent => Reply::Expiry(Some(None)),
                Ttl::At(at_ms) => Reply::Expiry(Some(Some(at_ms))),
            },
            Self::Siblings => Reply::Siblings(siblings_of(view.values())),
            Self::Versioned | Self::Estimate => unreachable!("`apply` answers this query without a view"),
            Self::Field(field) => Reply::Text(view.field_text(field)),
            Self::FieldExpiry(field) => {
                let field = view.map().and_then(|fields| fields.member(field, view.now_ms()));
                Reply::Expiry(field.map(Member::expires_at_ms))
            }
            Self::Entries => {
                let fields = view.map().into_iter().flat_map(|fields| fields.members(view.now_ms()));
                Reply::Entries(fields.map(|it| (Bytes::copy_from_slice(&it.name()), it.text())).collect())
            }
            Self::MapLen => Reply::Count(view.map().map_or(0, |fields| fields.count(view.now_ms()))),
            Self::Contains(member) => Reply::Flag(view.element(member, |_| ()).is_some()),
            Self::Members => {
                let members = view.members().into_iter().flat_map(|set| set.members(view.now_ms()));
                Reply::Texts(members.map(|member| Bytes::copy_from_slice(&member.name())).collect())
            }
            Self::SetLen => Reply::Count(view.members().map_or(0, Fields::len)),
            Self::Score(member) => Reply::Score(view.element(member, |member| member.score())),
            Self::Rank(member, order) => Reply::Rank(view.sorted().and_then(|set| {
                let score = view.element(member, |member| member.score())?;
                let lower = set.index().rank_of(score, member);
                match order {
                    Order::Ascending => Some(lower),
                    Order::Descending => set.len().checked_sub(lower + 1),
                }
            })),
            Self::ByRank(ranks, order) => {
                Reply::Scores(order.select(view.sorted().map(|set| set.index().members()), ranks))
            }
            Self::ByScore(scores, order) => {
                let min = Bound::Included(*scores.start());
                let max = Bound::Included(*scores.end());
                let members = view.sorted().map(|set| set.index().members_by_score(min, max));
                Reply::Scores(order.select(members, &(0..=usize::MAX)))
            }
            Self::SortedLen => Reply::Count(view.sorted().map_or(0, Fields::len)),
            Self::Elements(indices) => {
                let elements = view.list().into_iter().flat_map(|list| list.range(indices.clone()));
                Reply::Texts(elements.map(|element| Bytes::copy_from_slice(element.value)).collect())
            }
            Self::ListLen => Reply::Count(view.list().map_or(0, List::len)),
            Self::Registers => Reply::Registers(Box::new(registers_of(Some(view))?)),
        })
    }
}

fn owned((score, name): (f64, Name<'_>)) -> (Bytes, f64) {
    (Bytes::copy_from_slice(&name), score)
}
