//! `SADD`, `SREM` and `SMOVE`.

use rumour_crdt::{Kind, PayloadRef};

use crate::engine::{Edit, Engine};
use crate::ports::redis::commands::arguments::name;
use crate::ports::redis::commands::collections::read_collection;
use crate::ports::redis::commands::sets::members::members;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// Adds members, and returns how many of them are new.
fn add<'a>(
    engine: &Engine,
    key: &[u8],
    added: &(impl Iterator<Item = &'a [u8]> + Clone),
) -> Result<usize, CommandError> {
    engine.edit(key, Edit::of(Kind::Set, added.clone().map(|member| (member, 0))), |set| {
        for member in added.clone() {
            name(member)?;
        }
        if set.put_again(added.clone().map(|member| (member, PayloadRef::Member)))? {
            return Ok(0);
        }
        set.check_room_for(added.clone().map(|member| (member, 0)))?;
        added
            .clone()
            .try_fold(0, |count, member| Ok(count + usize::from(set.put(member, PayloadRef::Member)?)))
    })?
}

pub(crate) fn sadd(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(add(&session.engine, args.at(1), &args.from(2))?);
    Ok(())
}

pub(crate) fn srem(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(session.engine.remove_elements(args.at(1), Kind::Set, &args.from(2))?);
    Ok(())
}

/// Handles `SMOVE`. Adds before it removes, so that the member is always in at least one set even if another
/// node writes in between.
pub(crate) fn smove(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let engine = &session.engine;
    let source = args.at(1);
    let destination = args.at(2);
    let member = args.at(3);
    let there = read_collection(session, source, members, |set, now_ms| Some(set.contains(member, now_ms)))?;
    let moved = match there {
        None => false,
        Some(there) => {
            engine.read(destination, |view| members(view).map(|_| ()))?;
            if there && source != destination {
                // This fails before the first change if the source must be recalled.
                engine.write(source, |_| ())?;
                add(engine, destination, &std::iter::once(member))?;
                engine
                    .remove_elements(source, Kind::Set, &std::iter::once(member))
                    .map_err(CommandError::after_write)?;
            }
            there
        }
    };
    reply.integer(i64::from(moved));
    Ok(())
}
