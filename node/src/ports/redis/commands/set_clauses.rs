//! The clauses of `RUMOUR.SET` after the expiry: `STALE milliseconds`, `TAGS count tag ...`,
//! `DEPENDS count key ...` and `TOKEN token`, in any order.

use std::ops::Range;

use super::arguments::integer;
use crate::ports::redis::protocol::{Args, CommandError};

/// The argument positions of each clause.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SetClauses {
    /// The position of the first clause.
    pub(crate) start: usize,
    pub(crate) tags: Range<usize>,
    /// The positions of the keys that the value depends on.
    pub(crate) parents: Range<usize>,
    pub(crate) token: Option<usize>,
    pub(crate) stale_ms: Option<u64>,
}

impl SetClauses {
    pub(crate) fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        let is_clause = |at: usize| {
            let named = |name: &[u8]| args.at(at).eq_ignore_ascii_case(name);
            [&b"tags"[..], b"depends", b"token", b"stale"].into_iter().any(named)
        };
        let start = (3..args.len()).find(|at| is_clause(*at)).unwrap_or(args.len());
        let mut clauses = Self { start, ..Self::default() };
        let mut at = start;
        while at < args.len() {
            let next = args.get(at + 1).ok_or(CommandError::Syntax)?;
            let list = || {
                let count = usize::try_from(integer(next)?).map_err(|_| CommandError::Syntax)?;
                let end = count.checked_add(at + 2).filter(|end| *end <= args.len());
                end.map(|end| at + 2..end).ok_or(CommandError::Syntax)
            };
            at = match args.at(at).to_ascii_lowercase().as_slice() {
                b"tags" if clauses.tags.is_empty() => {
                    clauses.tags = list()?;
                    clauses.tags.end
                }
                b"depends" if clauses.parents.is_empty() => {
                    clauses.parents = list()?;
                    clauses.parents.end
                }
                b"token" if clauses.token.is_none() => {
                    clauses.token = Some(at + 1);
                    at + 2
                }
                b"stale" if clauses.stale_ms.is_none() => {
                    clauses.stale_ms = Some(u64::try_from(integer(next)?).map_err(|_| CommandError::Syntax)?);
                    at + 2
                }
                _ => return Err(CommandError::Syntax),
            };
        }
        Ok(clauses)
    }
}

/// Returns the positions of the `DEPENDS` keys, or an empty range if the request is malformed.
pub(crate) fn parents(args: Args<'_>) -> Range<usize> {
    SetClauses::parse(args).map_or_default(|clauses| clauses.parents)
}

/// Returns whether the clauses are well-formed and do not include `TOKEN`.
pub(crate) fn has_no_token(args: Args<'_>) -> bool {
    SetClauses::parse(args).is_ok_and(|clauses| clauses.token.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::redis::protocol::OwnedArgs;

    fn parse(text: &str) -> Result<SetClauses, CommandError> {
        SetClauses::parse(OwnedArgs::of(&text.split(' ').collect::<Vec<_>>()).args())
    }

    #[test]
    fn clauses_come_in_any_order_and_once_each() {
        let found = parse("rumour.set tags token TOKEN t Depends 2 a tags tags 1 x stale 9");
        let expected =
            SetClauses { start: 3, tags: 11..12, parents: 7..9, token: Some(4), stale_ms: Some(9) };
        assert_eq!(found.ok(), Some(expected));
        assert_eq!(parse("rumour.set k v px 5").ok(), Some(SetClauses { start: 5, ..Default::default() }));
        for wrong in [
            "stale -1",
            "tags",
            "tags 2 a",
            "tags -1",
            "tags x",
            "token",
            "token a token b",
            "depends 1 a more",
        ] {
            assert!(parse(&format!("rumour.set k v {wrong}")).is_err(), "{wrong}");
        }
    }
}
