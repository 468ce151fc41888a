//! `SUNION`, `SINTER`, `SDIFF`, and their variants that store or count the result.
//!
//! An intersection copies only the smallest set, and a difference only the first. The copied members are then
//! looked up in the other sets.

use std::collections::BTreeSet;

use rumour_crdt::{Fields, OwnedName, Payload};

use crate::engine::element_bytes;
use crate::ports::redis::commands::arguments::limit_option;
use crate::ports::redis::commands::collections::read_collection;
use crate::ports::redis::commands::intersection_size::intersection_size;
use crate::ports::redis::commands::sets::members::{members, names, write_set};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply, parse_i64};
use crate::ports::redis::session::Session;

/// Collecting a member costs about as much as this many lookups.
const SMALL_SET_RATIO: usize = 8;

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
            Self::Union => union(session, keys),
            Self::Intersection => {
                let smallest = (0..keys.len()).min_by_key(|at| sizes[*at]).unwrap_or(0);
                intersection(session, keys, smallest)
            }
            Self::Difference => {
                let Some((first, others)) = keys.split_first() else { return Ok(Vec::new()) };
                Ok(subtract(session, names(session, first)?, others.iter().copied(), |name| name))
            }
        }
    }
}

/// Counts the members of each set. This checks all types, even if one key already decides the result.
fn sizes_of(session: &Session, keys: &[&[u8]]) -> Result<Vec<usize>, CommandError> {
    keys.iter().map(|key| read_collection(session, key, members, |fields, _| fields.len())).collect()
}

fn union(session: &Session, keys: &[&[u8]]) -> Result<Vec<OwnedName>, CommandError> {
    let mut all = Vec::new();
    let mut distinct = 0;
    for key in BTreeSet::from_iter(keys) {
        // Removing duplicates whenever the list has doubled bounds its memory, and adds a constant factor of time.
        if all.len() > 2 * distinct {
            all.sort();
            all.dedup();
            distinct = all.len();
        }
        all.append(&mut names(session, key)?);
    }
    all.sort();
    all.dedup();
    Ok(all)
}

/// Returns the members of the set `keys[of]` that all other sets contain.
fn intersection(session: &Session, keys: &[&[u8]], of: usize) -> Result<Vec<OwnedName>, CommandError> {
    let Some(first) = keys.get(of) else { return Ok(Vec::new()) };
    let mut left = names(session, first)?;
    for key in BTreeSet::from_iter(keys).into_iter().filter(|key| *key != first) {
        if left.is_empty() {
            break;
        }
        session.engine.read(key, |view| {
            let now_ms = view.map_or(0, |view| view.now_ms());
            let fields = members(view)?;
            left.retain(|name| fields.is_some_and(|fields| fields.contains(name, now_ms)));
            Ok::<_, CommandError>(())
        })?;
    }
    Ok(left)
}

/// Removes the items whose name is in one of the sets or sorted sets `others`. Each set costs the smaller of the two
/// sizes.
pub(crate) fn subtract<'a, T>(
    session: &Session,
    mut left: Vec<T>,
    others: impl Iterator<Item = &'a [u8]>,
    name_of: fn(&T) -> &OwnedName,
) -> Vec<T> {
    // The members of small sets are collected, and removed together once they outnumber the items.
    let mut unwanted = BTreeSet::new();
    for key in BTreeSet::from_iter(others) {
        if left.is_empty() {
            break;
        }
        session.engine.read(key, |view| {
            let Some(view) = view else { return };
            if let Some(fields) = view.sorted() {
                subtract_one(fields, view.now_ms(), &mut left, &mut unwanted, name_of);
            } else if let Some(fields) = view.members() {
                subtract_one(fields, view.now_ms(), &mut left, &mut unwanted, name_of);
            }
        });
        if unwanted.len() > left.len() {
            left.retain(|item| !unwanted.contains(name_of(item)));
            unwanted.clear();
        }
    }
    left.retain(|item| !unwanted.contains(name_of(item)));
    left
}

fn subtract_one<T, P: Payload>(
    fields: &Fields<P>,
    now_ms: u64,
    left: &mut Vec<T>,
    unwanted: &mut BTreeSet<OwnedName>,
    name_of: fn(&T) -> &OwnedName,
) {
    if fields.len() < left.len() / SMALL_SET_RATIO {
        unwanted.extend(fields.members(now_ms).map(|member| OwnedName::from(member.name())));
    } else {
        left.retain(|item| !fields.contains(name_of(item), now_ms));
    }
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
