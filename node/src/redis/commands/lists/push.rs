//! `LPUSH`, `RPUSH`, `LPUSHX` and `RPUSHX`.

use crate::engine::End;
use crate::redis::protocol::{Args, CommandResult, Reply};
use crate::redis::session::Session;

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
    if args.len() == 3
        && let Some(len) = session.engine.push_in_place(args.at(1), end, args.at(2))
    {
        reply.count(len);
        return Ok(());
    }
    reply.count(session.engine.write(args.at(1), |key| {
        let mut list = key.list()?;
        if creates || list.get().is_some() { list.push(end, args.from(2)) } else { Ok(0) }
    })??);
    Ok(())
}
