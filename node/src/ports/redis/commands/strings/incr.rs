//! `INCR`, `DECR` and their variants. Concurrent increments on several nodes add up.

use crate::engine::Edit;
use crate::ports::redis::commands::arguments::{float, integer};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

fn add(session: &Session, key: &[u8], by: i64, reply: &mut Reply<'_>) -> CommandResult {
    reply.integer(session.engine.add(key, Edit::REDIS_COUNTER, by)?);
    Ok(())
}

pub(crate) fn incr(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    add(session, args.at(1), 1, reply)
}

pub(crate) fn decr(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    add(session, args.at(1), -1, reply)
}

pub(crate) fn incrby(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    add(session, args.at(1), integer(args.at(2))?, reply)
}

pub(crate) fn decrby(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let by = integer(args.at(2))?.checked_neg().ok_or(CommandError::DecrementOverflow)?;
    add(session, args.at(1), by, reply)
}

pub(crate) fn incrbyfloat(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    // Redis checks the type before the argument.
    let total = session.engine.edit(args.at(1), Edit::REDIS_COUNTER, |counter| {
        Ok::<_, CommandError>(counter.add_float(float(args.at(2))?)?)
    })??;
    reply.bulk(total);
    Ok(())
}
