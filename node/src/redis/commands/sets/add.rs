//! `SADD`, `SREM` and `SMOVE`.

use crate::engine::{Writer, element_bytes};
use crate::redis::commands::arguments::name;
use crate::redis::commands::sets::members::{contains, members};
use crate::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::redis::session::Session;

/// Adds the missing members and returns their number.
fn add<'a>(
    key: &mut Writer<'_>,
    added: impl Iterator<Item = &'a [u8]> + Clone,
) -> Result<usize, CommandError> {
    let now_ms = key.now_ms();
    let present = members(key.view())?;
    for member in added.clone() {
        name(member)?;
    }
    if added.clone().all(|member| contains(present, member, now_ms)) {
        return Ok(0);
    }
    let new = added.clone().filter(|member| !contains(present, member, now_ms));
    key.check_room(new.map(|member| element_bytes(member, 0)).sum())?;
    let mut elements = key.members()?;
    let mut count = 0;
    for member in added {
        if !contains(elements.fields(), member, now_ms) {
            elements.put(member, (), None);
            count += 1;
        }
    }
    Ok(count)
}

/// Removes members and returns how many of them existed.
fn remove<'a>(
    key: &mut Writer<'_>,
    removed: impl Iterator<Item = &'a [u8]> + Clone,
) -> Result<usize, CommandError> {
    let now_ms = key.now_ms();
    let present = members(key.view())?;
    if !removed.clone().any(|member| contains(present, member, now_ms)) {
        return Ok(0);
    }
    let mut elements = key.members()?;
    Ok(removed.filter(|member| elements.remove(member)).count())
}

pub(crate) fn sadd(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(session.engine.write(args.at(1), |key| add(key, args.from(2)))??);
    Ok(())
}

pub(crate) fn srem(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(session.engine.write(args.at(1), |key| remove(key, args.from(2)))??);
    Ok(())
}

/// Handles `SMOVE`. Adds before it removes, so that the member is always in at least one set even if another
/// node writes in between.
pub(crate) fn smove(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let engine = &session.engine;
    let (source, destination, member) = (args.at(1), args.at(2), args.at(3));
    let there = engine.read(source, |view| {
        let now_ms = view.map_or(0, |view| view.now_ms());
        members(view).map(|fields| fields.map(|fields| fields.contains(member, now_ms)))
    })?;
    let moved = match there {
        None => false,
        Some(there) => {
            engine.read(destination, |view| members(view).map(|_| ()))?;
            if there && source != destination {
                engine.write(destination, |key| add(key, std::iter::once(member)))??;
                engine.write(source, |key| remove(key, std::iter::once(member)))??;
            }
            there
        }
    };
    reply.integer(i64::from(moved));
    Ok(())
}
