//! `SUNION`, `SINTER`, `SDIFF`, and their variants that store or count the result.
//!
//! An intersection copies only the smallest set, and a difference only the first. The copied members are then
//! looked up in the other sets.

use rumour_crdt::OwnedName;

use crate::engine::element_bytes;
use crate::ports::redis::commands::arguments::limit_option;
use crate::ports::redis::commands::collections::read_collection;
use crate::ports::redis::commands::intersection_size::intersection_size;
use crate::ports::redis::commands::sets::members::{members, names, write_set};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply, parse_i64};
use crate::ports::redis::session::Session;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Union,
    Intersection,
    Difference,
}

impl Operation {
    /// Returns the members of the result.
    fn of(self, session: &Session, keys: &[&[u8]]) -> Result<Vec<OwnedName>, CommandError> {
        let sizes = sizes_of(session, keys)?;
        match self {
            Self::Union => {
                let mut all = Vec::new();
                for key in keys {
                    all.append(&mut names(session, key)?);
                }
                all.sort_unstable();
                all.dedup();
                Ok(all)
            }
            Self::Intersection => {
                let smallest = (0..keys.len()).min_by_key(|at| sizes[*at]).unwrap_or(0);
                filter_members(session, keys, smallest, true)
            }
            Self::Difference => filter_members(session, keys, 0, false),
        }
    }
}

/// Counts the members of each set. This checks all types, even if one key already decides the result.
fn sizes_of(session: &Session, keys: &[&[u8]]) -> Result<Vec<usize>, CommandError> {
    keys.iter().map(|key| read_collection(session, key, members, |fields, _| fields.len())).collect()
}

/// Returns the members of the set `keys[of]` that all other sets contain if `wanted` is true, or that none of
/// them contains otherwise.
fn filter_members(
    session: &Session,
    keys: &[&[u8]],
    of: usize,
    wanted: bool,
) -> Result<Vec<OwnedName>, CommandError> {
    let Some(first) = keys.get(of) else { return Ok(Vec::new()) };
    let mut left = names(session, first)?;
    for (_, key) in keys.iter().enumerate().filter(|(at, _)| *at != of) {
        if left.is_empty() {
            break;
        }
        session.engine.read(key, |view| {
            let now_ms = view.map_or(0, |view| view.now_ms());
            let fields = members(view)?;
            left.retain(|name| fields.is_some_and(|fields| fields.contains(name, now_ms)) == wanted);
            Ok::<_, CommandError>(())
        })?;
    }
    Ok(left)
}

pub(crate) fn answer(
    session: &Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    operation: Operation,
) -> CommandResult {
    let keys: Vec<_> = args.from(1).collect();
    let names = operation.of(session, &keys)?;
    write_set(reply, names.len(), &names);
    Ok(())
}

/// Overwrites the destination with the result, or deletes it if the result is empty.
pub(crate) fn store(
    session: &mut Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    operation: Operation,
) -> CommandResult {
    let keys: Vec<_> = args.from(2).collect();
    let names = operation.of(session, &keys)?;
    session.store_result(args.at(1), names.len(), |key| {
        if names.is_empty() {
            key.delete();
            return Ok(());
        }
        key.limits().check_payload(names.iter().map(|name| element_bytes(name, 0)).sum())?;
        key.replace();
        let mut elements = key.members()?;
        for name in &names {
            elements.put(name, (), None);
        }
        Ok::<_, CommandError>(())
    })?;
    reply.count(names.len());
    Ok(())
}

pub(crate) fn sintercard(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let count = parse_i64(args.at(1)).and_then(|count| usize::try_from(count).ok());
    let count = count.filter(|count| *count > 0).ok_or(CommandError::NumkeysNotPositive)?;
    if count > args.len() - 2 {
        return Err(CommandError::NumkeysTooMany);
    }
    let limit = limit_option(args, 2 + count)?;
    let keys: Vec<_> = args.from(2).take(count).collect();
    let sets = sizes_of(session, &keys)?.into_iter().zip(keys).collect();
    reply.count(intersection_size(&session.engine, sets, limit));
    Ok(())
}
