//! `ZUNION`, `ZINTER`, `ZDIFF`, and their variants that store or count the result. The input keys may include
//! plain sets.
//!
//! An intersection copies only the smallest set, and a difference only the first. The copied members are then
//! looked up in the other sets.

use std::collections::BTreeMap;

use rumour_crdt::{Fields, Kind, Member, OwnedName};

use crate::engine::View;
use crate::ports::redis::commands::arguments::{integer, limit_option};
use crate::ports::redis::commands::intersection_size::intersection_size;
use crate::ports::redis::commands::sets::union_inter_diff::{Operation, subtract};
use crate::ports::redis::commands::sorted_sets::members::{Scored, replace, write_members};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply, parse_f64};
use crate::ports::redis::session::Session;

/// The function that combines a member's scores from several sets.
#[derive(Debug, Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    fn join(self, score: f64, other: f64) -> f64 {
        match self {
            Self::Sum => number_or_zero(score + other),
            Self::Min if other < score => other,
            Self::Max if other > score => other,
            Self::Min | Self::Max => score,
        }
    }
}

/// Maps NaN to zero. As in Redis, the sum of opposite infinities and an infinity with weight zero both count
/// as zero.
fn number_or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// An input key.
#[derive(Debug, Clone, Copy)]
struct Source<'a> {
    key: &'a [u8],
    members: usize,
    weight: f64,
}

/// Returns the score of a member. Members of plain sets have the score 1.
fn score(view: Option<View<'_>>, member: &[u8]) -> Option<f64> {
    let view = view?;
    match (view.sorted(), view.members()) {
        (Some(fields), _) => fields.member(member, view.now_ms()).map(Member::score),
        (None, Some(fields)) => fields.member(member, view.now_ms()).map(|_| 1.0),
        (None, None) => None,
    }
}

impl<'a> Source<'a> {
    /// Counts the members of a key that must be a set or a sorted set.
    fn of(session: &Session, key: &'a [u8]) -> Result<Self, CommandError> {
        let members = session.engine.read(key, |view| {
            let Some(view) = view else { return Ok(0) };
            match view.kind() {
                Kind::Set => Ok(view.members().map_or(0, Fields::len)),
                Kind::SortedSet => Ok(view.sorted().map_or(0, Fields::len)),
                _ => Err(CommandError::WrongType),
            }
        })?;
        Ok(Self { key, members, weight: 1.0 })
    }

    /// Returns all members with their weighted scores.
    fn scored(&self, session: &Session) -> Vec<Scored> {
        let weighted = |score: f64| number_or_zero(score * self.weight);
        session.engine.read(self.key, |view| {
            let Some(view) = view else { return Vec::new() };
            let now_ms = view.now_ms();
            match (view.sorted(), view.members()) {
                (Some(fields), _) => {
                    fields.index().members().map(|(score, name)| (name.into(), weighted(score))).collect()
                }
                (None, Some(fields)) => {
                    fields.members(now_ms).map(|member| (member.name().into(), weighted(1.0))).collect()
                }
                (None, None) => Vec::new(),
            }
        })
    }
}

/// A request whose input keys have been parsed and checked.
#[derive(Debug)]
struct Request<'a> {
    operation: Operation,
    sources: Vec<Source<'a>>,
    aggregate: Aggregate,
    /// The position of the first option.
    options: usize,
}

impl<'a> Request<'a> {
    /// Parses the key count at position `at` and the keys after it.
    fn parse(
        session: &Session,
        operation: Operation,
        command: &'static str,
        args: Args<'a>,
        at: usize,
    ) -> Result<Self, CommandError> {
        let count = integer(args.at(at))?;
        let count = usize::try_from(count).ok().filter(|count| *count > 0);
        let count = count.ok_or(CommandError::NoInputKey { command })?;
        if count > args.len() - at - 1 {
            return Err(CommandError::Syntax);
        }
        let sources = args.from(at + 1).take(count).map(|key| Source::of(session, key));
        let sources = sources.collect::<Result<Vec<_>, _>>()?;
        Ok(Self { operation, sources, aggregate: Aggregate::Sum, options: at + 1 + count })
    }

    /// Parses `WEIGHTS` and `AGGREGATE`, and also `WITHSCORES` if the command `replies` with members. Returns
    /// whether `WITHSCORES` was given.
    fn parse_options(&mut self, args: Args<'_>, replies: bool) -> Result<bool, CommandError> {
        let mut at = self.options;
        let mut scores = false;
        let weighted = self.operation != Operation::Difference;
        while let Some(option) = args.get(at) {
            let left = args.len() - at;
            let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
            if weighted && left > self.sources.len() && is("weights") {
                for (source, weight) in self.sources.iter_mut().zip(args.from(at + 1)) {
                    source.weight = parse_f64(weight).ok_or(CommandError::WeightNotAFloat)?;
                }
                at += self.sources.len();
            } else if weighted && left > 1 && is("aggregate") {
                at += 1;
                self.aggregate = match args.at(at).to_ascii_lowercase().as_slice() {
                    b"sum" => Aggregate::Sum,
                    b"min" => Aggregate::Min,
                    b"max" => Aggregate::Max,
                    _ => return Err(CommandError::Syntax),
                };
            } else if replies && is("withscores") {
                scores = true;
            } else {
                return Err(CommandError::Syntax);
            }
            at += 1;
        }
        Ok(scores)
    }

    /// Returns the members of the result in ascending order.
    fn execute(mut self, session: &Session) -> Vec<Scored> {
        if self.operation != Operation::Difference {
            self.sources.sort_by_key(|source| source.members);
        }
        let mut members = match self.operation {
            Operation::Union => self.union(session),
            Operation::Intersection => self.intersection(session),
            Operation::Difference => self.difference(session),
        };
        members.sort_unstable_by(|(a_name, a), (b_name, b)| {
            (a + 0.0).total_cmp(&(b + 0.0)).then_with(|| a_name.cmp(b_name))
        });
        members
    }

    fn union(&self, session: &Session) -> Vec<Scored> {
        let mut all: BTreeMap<OwnedName, f64> = BTreeMap::new();
        for (name, score) in self.sources.iter().flat_map(|source| source.scored(session)) {
            all.entry(name).and_modify(|sum| *sum = self.aggregate.join(*sum, score)).or_insert(score);
        }
        all.into_iter().collect()
    }

    fn difference(&self, session: &Session) -> Vec<Scored> {
        let Some((first, others)) = self.sources.split_first() else { return Vec::new() };
        subtract(session, first.scored(session), others.iter().map(|source| source.key), |(name, _)| name)
    }

    fn intersection(&self, session: &Session) -> Vec<Scored> {
        let Some((first, others)) = self.sources.split_first() else { return Vec::new() };
        let mut left = first.scored(session);
        for source in others {
            if left.is_empty() {
                break;
            }
            session.engine.read(source.key, |view| {
                left.retain_mut(|(name, sum)| match score(view, name) {
                    Some(score) => {
                        *sum = self.aggregate.join(*sum, score * source.weight);
                        true
                    }
                    None => false,
                });
            });
        }
        left
    }
}

pub(crate) fn answer(
    session: &Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    operation: Operation,
    command: &'static str,
) -> CommandResult {
    let mut request = Request::parse(session, operation, command, args, 1)?;
    let scores = request.parse_options(args, true)?;
    write_members(reply, &request.execute(session), scores);
    Ok(())
}

pub(crate) fn store(
    session: &mut Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    operation: Operation,
    command: &'static str,
) -> CommandResult {
    let mut request = Request::parse(session, operation, command, args, 2)?;
    request.parse_options(args, false)?;
    let members = request.execute(session);
    session.store_result(args.at(1), members.len(), |key| replace(key, &members))?;
    reply.count(members.len());
    Ok(())
}

pub(crate) fn zintercard(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let request = Request::parse(session, Operation::Intersection, "zintercard", args, 1)?;
    let limit = limit_option(args, request.options)?;
    let sets = request.sources.iter().map(|source| (source.members, source.key)).collect();
    reply.count(intersection_size(&session.engine, sets, limit));
    Ok(())
}
