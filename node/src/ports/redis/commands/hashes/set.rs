//! `HSET`, `HMSET`, `HSETNX` and `HDEL`.

use rumour_crdt::{Kind, PayloadRef};

use crate::engine::{Edit, element_bytes};
use crate::ports::redis::commands::arguments::name;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// Writes the field-value pairs that start at the third argument. Returns the number of new fields.
fn put(session: &Session, args: Args<'_>, command: &'static str) -> Result<usize, CommandError> {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::Arity { command });
    }
    for field in args.from(2).step_by(2) {
        name(field)?;
    }
    if args.len() == 4 {
        return Ok(session.engine.put_field(args.at(1), args.at(2), args.at(3), None)?.into());
    }
    let pairs = || (2..args.len()).step_by(2).map(|at| (args.at(at), args.at(at + 1)));
    let edit = Edit::of(Kind::Map, pairs().map(|(field, value)| (field, value.len())));
    session.engine.edit(args.at(1), edit, |map| {
        map.check_room_for(pairs().map(|(field, value)| (field, value.len())))?;
        let mut new = 0;
        for (field, value) in pairs() {
            new += usize::from(map.put(field, PayloadRef::Bytes(value))?);
        }
        Ok(new)
    })?
}

pub(crate) fn hset(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(put(session, args, "hset")?);
    Ok(())
}

pub(crate) fn hmset(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    put(session, args, "hmset")?;
    reply.ok();
    Ok(())
}

pub(crate) fn hsetnx(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let field = name(args.at(2))?;
    let value = args.at(3);
    let written =
        session.engine.edit(args.at(1), Edit::one(Kind::Map, field.len() + value.len()), |map| {
            if map.contains(field) {
                return Ok(false);
            }
            map.check_room(element_bytes(field, value.len()))?;
            map.put(field, PayloadRef::Bytes(value))
        })??;
    reply.integer(i64::from(written));
    Ok(())
}

pub(crate) fn hdel(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(session.engine.remove_elements(args.at(1), Kind::Map, &args.from(2))?);
    Ok(())
}
