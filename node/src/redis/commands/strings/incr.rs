//! `INCR`, `DECR` and their variants. Concurrent increments on several nodes add up.

use crate::redis::commands::arguments::{float, integer, string};
use crate::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::redis::session::Session;

fn add(session: &Session, key: &[u8], by: i64, reply: &mut Reply<'_>) -> CommandResult {
    reply.integer(session.engine.write(key, |key| key.add(by))??);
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
    let total = session.engine.write(args.at(1), |key| {
        // Redis checks the type before the argument.
        string(key.view())?;
        let by = float(args.at(2))?;
        Ok::<_, CommandError>(key.add_float(by)?)
    })??;
    reply.bulk(total);
    Ok(())
}
