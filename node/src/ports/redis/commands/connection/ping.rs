//! `PING` and `ECHO`.

use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn ping(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    match args.len() {
        1 | 2 if session.expects_messages() => {
            reply.array(2);
            reply.bulk("pong");
            reply.bulk(args.get(1).unwrap_or_default());
        }
        1 => reply.simple("PONG"),
        2 => reply.bulk(args.at(1)),
        _ => return Err(CommandError::Arity { command: "ping" }),
    }
    Ok(())
}

pub(crate) fn echo(_: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.bulk(args.at(1));
    Ok(())
}
