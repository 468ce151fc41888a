//! `HSET`, `HMSET`, `HSETNX` and `HDEL`.

use crate::engine::element_bytes;
use crate::redis::commands::arguments::{name, owned};
use crate::redis::commands::hashes::fields::{present, write};
use crate::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::redis::session::Session;

/// Writes the field-value pairs that start at the third argument. Returns the number of new fields.
fn put(session: &Session, args: Args<'_>, command: &'static str) -> Result<usize, CommandError> {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::Arity { command });
    }
    for field in args.from(2).step_by(2) {
        name(field)?;
    }
    write(session, args.at(1), |key| {
        let now_ms = key.now_ms();
        let pairs = (2..args.len()).step_by(2).map(|at| element_bytes(args.at(at), args.at(at + 1).len()));
        key.check_room(pairs.sum())?;
        let mut map = key.map()?;
        let mut new = 0;
        for at in (2..args.len()).step_by(2) {
            let field = args.at(at);
            new += usize::from(map.fields().is_none_or(|fields| !fields.contains(field, now_ms)));
            map.put(field, owned(args.at(at + 1)), None);
        }
        Ok(new)
    })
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
    session.suggest_routing(args.at(1));
    let written = write(session, args.at(1), |key| {
        let absent = present(key, field).is_none();
        if absent {
            key.check_room(element_bytes(field, args.at(3).len()))?;
            key.map()?.put(field, owned(args.at(3)), None);
        }
        Ok(absent)
    })?;
    reply.integer(i64::from(written));
    Ok(())
}

pub(crate) fn hdel(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let removed = write(session, args.at(1), |key| {
        if key.kind().is_none() {
            return Ok(0);
        }
        let mut map = key.map()?;
        Ok(args.from(2).filter(|field| map.remove(field)).count())
    })?;
    reply.count(removed);
    Ok(())
}
