//! `LPUSH`, `RPUSH`, `LPUSHX` and `RPUSHX`.

use crate::engine::End;
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn lpush(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    push(session, args, reply, End::Head, true)
}

pub(crate) fn rpush(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    push(session, args, reply, End::Tail, true)
}

pub(crate) fn lpushx(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    push(session, args, reply, End::Head, false)
}

pub(crate) fn rpushx(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    push(session, args, reply, End::Tail, false)
}

fn push(session: &Session, args: Args<'_>, reply: &mut Reply<'_>, end: End, creates: bool) -> CommandResult {
    reply.count(session.engine.push_elements(args.at(1), end, args.from(2), creates)?);
    Ok(())
}
