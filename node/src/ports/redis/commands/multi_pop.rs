//! The arguments that `LMPOP`, `ZMPOP` and their blocking forms share.

use crate::ports::redis::commands::arguments::{at_most, positive_count};
use crate::ports::redis::protocol::{Args, CommandError};

/// The count above which choosing the members of a pop may take a millisecond or more.
pub(crate) const MANY_POPPED: usize = 1_000;

/// A request to pop from the first of several keys that exists: `numkeys key... end [COUNT count]`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MultiPop<'a, End> {
    pub(crate) keys: Args<'a>,
    pub(crate) end: End,
    pub(crate) count: usize,
}

impl<'a, End> MultiPop<'a, End> {
    /// Parses a request whose number of keys is the argument `at`.
    pub(crate) fn parse(
        args: Args<'a>,
        at: usize,
        parse_end: fn(&[u8]) -> Result<End, CommandError>,
    ) -> Result<Self, CommandError> {
        let positive = |argument: &[u8]| positive_count(argument).ok().filter(|count| *count > 0);
        let end_at = positive(args.at(at)).ok_or(CommandError::NumkeysNotPositive)?.saturating_add(at + 1);
        let end = parse_end(args.get(end_at).ok_or(CommandError::Syntax)?)?;
        let count = match (args.get(end_at + 1), args.get(end_at + 2)) {
            (None, _) => 1,
            (Some(option), Some(count)) if option.eq_ignore_ascii_case(b"count") => positive(count)
                .ok_or_else(|| CommandError::Other("count should be greater than 0".to_owned()))?,
            _ => return Err(CommandError::Syntax),
        };
        at_most(args, end_at + 3)?;
        Ok(Self { keys: args.until(end_at).without(at + 1), end, count })
    }
}
