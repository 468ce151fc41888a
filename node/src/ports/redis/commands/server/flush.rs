//! `FLUSHDB` and `FLUSHALL`.

use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn flush_all(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    check(args)?;
    session.engine.flush()?;
    reply.ok();
    Ok(())
}

pub(crate) fn flush_database(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    check(args)?;
    if session.select_refused {
        return Err(CommandError::FlushElsewhere);
    }
    session.engine.flush_database(session.database)?;
    reply.ok();
    Ok(())
}

/// Validates the optional `ASYNC` or `SYNC` argument, which has no effect.
fn check(args: Args<'_>) -> CommandResult {
    let how = args.get(1).unwrap_or(b"sync");
    let known = how.eq_ignore_ascii_case(b"sync") || how.eq_ignore_ascii_case(b"async");
    if args.len() > 2 || !known { Err(CommandError::Syntax) } else { Ok(()) }
}
