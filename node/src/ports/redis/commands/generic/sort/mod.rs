//! `SORT` and `SORT_RO`.

pub(crate) mod options;
mod pattern;

use std::cmp::Ordering;

use bytes::Bytes;
use options::{Options, Output};
use rumour_crdt::ValueType;

use crate::base::database::database_of;
use crate::base::worker;
use crate::engine::{End, View, Writer, positioned_bytes};
use crate::ports::redis::commands::arguments::owned;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply, parse_f64};
use crate::ports::redis::session::Session;

/// The number of values in a result above which finding them may take a millisecond or more.
const MANY_VALUES: usize = 5_000;

pub(crate) fn sort(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    Sorter::new(session, args, true)?.run(reply)
}

pub(crate) fn sort_ro(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    Sorter::new(session, args, false)?.run(reply)
}

/// The value by which an element is sorted. All elements of one request have the same variant.
#[derive(Debug, PartialEq, PartialOrd)]
enum Weight {
    /// Equal numbers are ordered by their elements.
    Number(f64),
    /// A missing value comes first.
    Bytes(Option<Bytes>),
}

struct Weighted {
    weight: Weight,
    element: Bytes,
    /// The position in the collection, which breaks the remaining ties.
    at: usize,
}

impl Weighted {
    fn compare(&self, other: &Self) -> Ordering {
        // No weight is NaN.
        let order = self.weight.partial_cmp(&other.weight).unwrap_or(Ordering::Equal);
        match self.weight {
            Weight::Number(_) => order.then_with(|| self.element.cmp(&other.element)),
            Weight::Bytes(_) => order,
        }
    }
}

struct Sorter<'a> {
    session: &'a mut Session,
    key: &'a [u8],
    options: Options<'a>,
}

impl<'a> Sorter<'a> {
    fn new(session: &'a mut Session, args: Args<'a>, may_store: bool) -> Result<Self, CommandError> {
        Ok(Self { session, key: args.at(1), options: Options::parse(args, may_store)? })
    }

    fn run(&mut self, reply: &mut Reply<'_>) -> CommandResult {
        let mut elements =
            self.session.engine.read(self.key, |view| view.map_or(Ok(Vec::new()), |view| self.copy(view)))?;
        if !self.options.keeps_order {
            elements = self.sorted(elements)?;
        }
        let len = elements.len().saturating_mul(self.options.outputs.len());
        let mut finish = || match self.options.destination {
            Some(destination) => self.store(&elements, destination).map(|()| reply.count(len)),
            None => {
                reply.array(len);
                let mut values = self.values(&elements);
                while !reply.overflowed()
                    && let Some(value) = values.next()
                {
                    reply.bulk_or_null(value?);
                }
                Ok(())
            }
        };
        if len > MANY_VALUES { worker::occupy(finish) } else { finish() }
    }

    /// Copies the elements of a collection. If they need no sorting, only those within `LIMIT` are copied.
    fn copy(&self, view: View<'_>) -> Result<Vec<Bytes>, CommandError> {
        let copy = |elements: &mut dyn DoubleEndedIterator<Item = &[u8]>| match self.options {
            Options { keeps_order: false, .. } => elements.map(owned).collect(),
            Options { is_descending: false, .. } => self.limited(elements).map(owned).collect(),
            Options { is_descending: true, .. } => self.limited(elements.rev()).map(owned).collect(),
        };
        let elements: Option<Vec<Bytes>> = match view.value_type() {
            ValueType::List => view.list().map(|list| copy(&mut list.iter().map(|element| element.value))),
            ValueType::SortedSet => {
                view.sorted().map(|set| copy(&mut set.index().members().map(|(_, name)| name.as_bytes())))
            }
            ValueType::Set => view.members().map(|set| {
                // A set has no order of its own, and all nodes must give the same result.
                let mut members: Vec<&[u8]> =
                    set.members(view.now_ms()).map(|member| member.name().as_bytes()).collect();
                members.sort_unstable();
                copy(&mut members.into_iter())
            }),
            _ => None,
        };
        elements.ok_or(CommandError::WrongType)
    }

    fn limited<T>(&self, elements: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
        elements.skip(self.options.skip).take(self.options.limit)
    }

    /// Sorts the elements, and returns those within `LIMIT`.
    fn sorted(&self, elements: Vec<Bytes>) -> Result<Vec<Bytes>, CommandError> {
        let mut weighted = Vec::with_capacity(elements.len());
        let mut budget = Budget::of(self.session);
        for (at, element) in elements.into_iter().enumerate() {
            let weight = match self.options.by {
                Some(pattern) => {
                    let value = pattern.look_up(&self.session.engine, database_of(self.key), &element)?;
                    self.weight(value.as_ref(), &mut budget)?
                }
                None => self.weight(Some(&element), &mut budget)?,
            };
            weighted.push(Weighted { weight, element, at });
        }

        let compare = |a: &Weighted, b: &Weighted| {
            let order = a.compare(b);
            let order = if self.options.is_descending { order.reverse() } else { order };
            order.then(a.at.cmp(&b.at))
        };
        let end = self.options.skip.saturating_add(self.options.limit);
        if end < weighted.len() {
            weighted.select_nth_unstable_by(end, compare);
            weighted.truncate(end);
        }
        weighted.sort_unstable_by(compare);
        Ok(self.limited(weighted.into_iter()).map(|sorted| sorted.element).collect())
    }

    fn weight(&self, value: Option<&Bytes>, budget: &mut Budget) -> Result<Weight, CommandError> {
        let bytes = value.map_or(&[][..], |value| &value[..]);
        if self.options.compares_bytes {
            budget.take(bytes.len())?;
            Ok(Weight::Bytes(value.cloned()))
        } else {
            Ok(Weight::Number(number(bytes)?))
        }
    }

    /// Iterates over the values of the result.
    fn values(&self, elements: &[Bytes]) -> impl Iterator<Item = Result<Option<Bytes>, CommandError>> {
        elements.iter().flat_map(move |element| {
            self.options.outputs.iter().map(move |output| match output {
                Output::Element => Ok(Some(element.clone())),
                Output::Lookup(Some(pattern)) => {
                    pattern.look_up(&self.session.engine, database_of(self.key), element)
                }
                Output::Lookup(None) => Ok(None),
            })
        })
    }

    fn store(&mut self, elements: &[Bytes], destination: &[u8]) -> CommandResult {
        /// At least the memory that a list needs for an element, apart from its value.
        const ELEMENT_BYTES: usize = 64;
        let mut values = Vec::new();
        let mut budget = Budget::of(self.session);
        for value in self.values(elements) {
            let value = value?.unwrap_or_default();
            budget.take(ELEMENT_BYTES + value.len())?;
            values.push(value);
        }
        self.session.store_result(destination, values.len(), |key| replace(key, &values))
    }
}

/// Overwrites a key with a list, or deletes it if there are no values.
fn replace(key: &mut Writer<'_>, values: &[Bytes]) -> CommandResult {
    if values.is_empty() {
        key.delete();
        return Ok(());
    }
    key.limits().check_payload(values.iter().map(|value| positioned_bytes(value)).sum())?;
    key.replace();
    key.list()?.push_stored(End::Tail, values.iter().map(|value| &value[..]))?;
    Ok(())
}

/// Parses a numeric weight. As in Redis, an empty value is zero, and leading spaces are allowed.
fn number(value: &[u8]) -> Result<f64, CommandError> {
    let number = if value.is_empty() { Some(0.0) } else { parse_f64(value.trim_ascii_start()) };
    number.ok_or_else(|| CommandError::Other("One or more scores can't be converted into double".to_owned()))
}

/// Counts the bytes of collected values. Patterns can name the same large value any number of times.
#[derive(Debug)]
struct Budget {
    limit: usize,
    taken: usize,
}

impl Budget {
    fn of(session: &Session) -> Self {
        Self { limit: session.engine.limits_to_build().collection_bytes, taken: 0 }
    }

    fn take(&mut self, bytes: usize) -> CommandResult {
        self.taken += bytes;
        if self.taken > self.limit {
            return Err(CommandError::Other(format!(
                "the values to sort or store take more than {} bytes",
                self.limit
            )));
        }
        Ok(())
    }
}
