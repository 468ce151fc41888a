//! The key arguments of a request, and what a command does with them.

use std::ops::Range;

use super::{Command, flag};
use crate::ports::redis::protocol::{Args, parse_i64};

/// The positions of the key arguments: the first, the last (counted from the end if negative) and the step
/// between them. All zero means no keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Keys {
    pub(crate) first: i8,
    pub(crate) last: i8,
    pub(crate) step: i8,
}

impl Keys {
    pub(crate) const NONE: Self = Self { first: 0, last: 0, step: 0 };
    pub(crate) const ONE: Self = Self { first: 1, last: 1, step: 1 };
    pub(crate) const ALL: Self = Self { first: 1, last: -1, step: 1 };
    pub(crate) const SECOND: Self = Self { first: 2, last: 2, step: 1 };
    pub(crate) const TWO: Self = Self { first: 1, last: 2, step: 1 };
    pub(crate) const PAIRS: Self = Self { first: 1, last: -1, step: 2 };
}

/// What a request does with one of its keys, which decides the permission that it needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyUse {
    /// It returns the key's metadata but not its content. As in Redis, any permission for the key is enough.
    Metadata,
    Read,
    Write,
    ReadWrite,
}

impl KeyUse {
    /// Returns the use of a written key, whose content the request may also return.
    pub(crate) fn written(is_returned: bool) -> Self {
        if is_returned { Self::ReadWrite } else { Self::Write }
    }
}

/// Returns the positions of the keys that follow their count, which is the argument `at`.
pub(crate) fn counted_keys(args: Args<'_>, at: usize) -> Range<usize> {
    let count = args.get(at).and_then(parse_i64).and_then(|count| usize::try_from(count).ok());
    at + 1..(at + 1).saturating_add(count.unwrap_or(0)).min(args.len())
}

impl Command {
    /// Returns the key arguments of a request that is about to be executed. A malformed request may have too
    /// few.
    pub(crate) fn key_args<'a>(&self, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.places(self.rewritten_keys.unwrap_or(self.keys), args).filter_map(move |at| args.get(at))
    }

    /// Returns the key positions in a request as the client sent it.
    pub(crate) fn key_positions(&self, args: Args<'_>) -> impl Iterator<Item = usize> + use<> {
        self.places(self.keys, args)
    }

    /// Returns what a request does with its key of index `at`.
    pub(crate) fn use_of_key(&self, args: Args<'_>, at: usize) -> KeyUse {
        match self.key_use {
            Some(key_use) => key_use(args, at),
            None if !self.has(flag::WRITE) || self.stores_result && at > 0 => KeyUse::Read,
            None => KeyUse::Write,
        }
    }

    fn places(&self, keys: Keys, args: Args<'_>) -> KeyPositions {
        let len = args.len();
        let place = |at: i8| match usize::try_from(at) {
            Ok(at) => at,
            Err(_) => len.saturating_sub(usize::from(at.unsigned_abs())),
        };
        let Keys { first, last, step } = keys;
        let end = place(last) + 1;
        let further = match self.extra_key_positions {
            Some(places) => places(args),
            // The keys at fixed positions are followed by a key count, and then by that many keys.
            None if self.has(flag::MOVABLE_KEYS) => counted_keys(args, end),
            None => 0..0,
        };
        KeyPositions {
            fixed: if first > 0 { place(first)..end.min(len) } else { 0..0 },
            step: place(step).max(1),
            further: further.start..further.end.min(len),
            skips_values: self.has(flag::KEYS_HAVE_VALUES),
        }
    }
}

/// The positions of a request's keys. Quorums, routing and eviction list them several times for each request, and
/// a chain of iterator adapters is slow to build.
struct KeyPositions {
    fixed: Range<usize>,
    /// The distance between the `fixed` positions.
    step: usize,
    further: Range<usize>,
    /// Whether the odd positions in `further` hold values.
    skips_values: bool,
}

impl Iterator for KeyPositions {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        if self.fixed.is_empty() {
            return self.further.find(|at| !self.skips_values || at.is_multiple_of(2));
        }
        let at = self.fixed.start;
        self.fixed.start += self.step;
        Some(at)
    }
}
