//! `LMOVE`, `RPOPLPUSH` and their blocking forms.
//!
//! The handler of a blocking command makes one attempt, and replies with null if it finds nothing.

use super::elements::end;
use crate::engine::{End, Engine};
use crate::ports::redis::commands::arguments::blocking_timeout;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;
use crate::replica::error::CacheError;
use crate::replica::waiters::Interest;

pub(crate) fn lmove(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    move_element(&session.engine, args, reply, end(args.at(3))?, end(args.at(4))?)
}

pub(crate) fn rpoplpush(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    move_element(&session.engine, args, reply, End::Tail, End::Head)
}

pub(crate) fn blmove(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let from = end(args.at(3))?;
    let to = end(args.at(4))?;
    blocking_timeout(args.at(5))?;
    move_element(&session.engine, args, reply, from, to)
}

pub(crate) fn blmove_interest(args: Args<'_>) -> Option<Interest> {
    end(args.at(4)).and(end(args.at(3))).ok().map(End::interest)
}

pub(crate) fn brpoplpush(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    blocking_timeout(args.at(3))?;
    rpoplpush(session, args, reply)
}

fn move_element(engine: &Engine, args: Args<'_>, reply: &mut Reply<'_>, from: End, to: End) -> CommandResult {
    let fits_reply = |value: &[u8]| {
        reply.bulk(value);
        !reply.overflowed()
    };
    match engine.move_element(args.at(1), from, args.at(2), to, fits_reply) {
        Ok(Some(_)) => {}
        Ok(None) => reply.null(),
        // The source was lost after the element had been pushed.
        Err(CacheError::Unanswered) => return Err(CommandError::Interrupted),
        Err(error) => return Err(error.into()),
    }
    Ok(())
}
