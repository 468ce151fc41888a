//! The options of `SORT` and `SORT_RO`.
//!
//! The command table and the handler split a request with the same function, so that permissions are checked for
//! exactly the keys and patterns that the handler uses.

use std::ops::Range;

use super::pattern::Pattern;
use crate::ports::redis::commands::arguments::integer;
use crate::ports::redis::protocol::{Args, CommandError};

#[derive(Debug, Default)]
pub(super) struct Options<'a> {
    pub(super) is_descending: bool,
    /// `ALPHA`: compare bytes instead of numbers.
    pub(super) compares_bytes: bool,
    /// Whether `BY` has a pattern without `*`, which keeps the order of the collection.
    pub(super) keeps_order: bool,
    pub(super) by: Option<Pattern<'a>>,
    pub(super) outputs: Vec<Output<'a>>,
    pub(super) skip: usize,
    pub(super) limit: usize,
    pub(super) destination: Option<&'a [u8]>,
}

/// A value that the result has for each element.
#[derive(Debug, Clone, Copy)]
pub(super) enum Output<'a> {
    Element,
    /// A pattern without `*` finds nothing.
    Lookup(Option<Pattern<'a>>),
}

impl<'a> Options<'a> {
    pub(super) fn parse(args: Args<'a>, may_store: bool) -> Result<Self, CommandError> {
        let mut options = Self { limit: usize::MAX, ..Self::default() };
        for clause in clauses(args) {
            match clause {
                Clause::Order { is_descending } => options.is_descending = is_descending,
                Clause::Alpha => options.compares_bytes = true,
                Clause::Limit { skip, limit } => {
                    options.skip = usize::try_from(integer(skip)?).unwrap_or(0);
                    options.limit = usize::try_from(integer(limit)?).unwrap_or(usize::MAX);
                }
                Clause::By(pattern) => {
                    options.keeps_order |= pattern.is_none();
                    options.by = pattern;
                }
                Clause::Get(output) => options.outputs.push(output),
                Clause::Store { at } if may_store => options.destination = Some(args.at(at)),
                Clause::Store { .. } | Clause::Invalid => return Err(CommandError::Syntax),
            }
        }
        if options.outputs.is_empty() {
            options.outputs.push(Output::Element);
        }
        Ok(options)
    }
}

/// Returns the position of the key under which a request stores its result, if it does.
pub(crate) fn destination_position(args: Args<'_>) -> Range<usize> {
    clauses(args)
        .fold(0..0, |found, clause| if let Clause::Store { at } = clause { at..at + 1 } else { found })
}

/// Returns the first option that needs permission to read all keys. As in Redis 7.0, that includes `GET #`.
pub(crate) fn pattern_option(args: Args<'_>) -> Option<&'static str> {
    clauses(args).find_map(|clause| match clause {
        Clause::By(Some(_)) => Some("BY"),
        Clause::Get(_) => Some("GET"),
        _ => None,
    })
}

/// An option with its operands.
enum Clause<'a> {
    Order { is_descending: bool },
    Alpha,
    Limit { skip: &'a [u8], limit: &'a [u8] },
    By(Option<Pattern<'a>>),
    Get(Output<'a>),
    Store { at: usize },
    Invalid,
}

fn clauses(args: Args<'_>) -> impl Iterator<Item = Clause<'_>> {
    let mut at = 2;
    std::iter::from_fn(move || {
        let name = args.get(at)?.to_ascii_lowercase();
        let (clause, operands) = match (name.as_slice(), args.get(at + 1), args.get(at + 2)) {
            (b"asc" | b"desc", ..) => (Clause::Order { is_descending: name == b"desc" }, 0),
            (b"alpha", ..) => (Clause::Alpha, 0),
            (b"limit", Some(skip), Some(limit)) => (Clause::Limit { skip, limit }, 2),
            (b"by", Some(pattern), _) => (Clause::By(Pattern::parse(pattern)), 1),
            (b"get", Some(b"#"), _) => (Clause::Get(Output::Element), 1),
            (b"get", Some(pattern), _) => (Clause::Get(Output::Lookup(Pattern::parse(pattern))), 1),
            (b"store", Some(_), _) => (Clause::Store { at: at + 1 }, 1),
            _ => (Clause::Invalid, 0),
        };
        at += 1 + operands;
        Some(clause)
    })
}
