//! `OBJECT`: how a value is encoded, and how much its key is used.

use crate::ports::redis::commands::value_encoding::encoding_of;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;
use crate::replica::store::KeyUse;

pub(crate) fn encoding(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.bulk_or_null(session.engine.inspect(args.at(2), |view| view.map(encoding_of)));
    Ok(())
}

/// Replies with a key's use count. Fails unless the eviction policy is based on frequency.
pub(crate) fn freq(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    match session.engine.key_use(args.at(2)) {
        Some(KeyUse::Frequency(count)) => reply.integer(count.into()),
        Some(KeyUse::Idle(_)) => return Err(CommandError::FrequencyNotTracked),
        None => reply.null(),
    }
    Ok(())
}

/// Replies with the seconds since a key was last used. Fails if the eviction policy is based on frequency.
pub(crate) fn idletime(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    match session.engine.key_use(args.at(2)) {
        Some(KeyUse::Idle(time)) => reply.integer(i64::try_from(time.as_secs()).unwrap_or(i64::MAX)),
        Some(KeyUse::Frequency(_)) => return Err(CommandError::IdleTimeNotTracked),
        None => reply.null(),
    }
    Ok(())
}

/// Replies with 1 for any existing key, because keys do not share values.
pub(crate) fn refcount(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    match session.engine.key_use(args.at(2)) {
        Some(_) => reply.integer(1),
        None => reply.null(),
    }
    Ok(())
}
