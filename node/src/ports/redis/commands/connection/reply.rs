//! `CLIENT REPLY`, by which a client declines replies.

use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::{ReplyMode, Session};

pub(crate) fn set_mode(session: &mut Session, args: Args<'_>, _: &mut Reply<'_>) -> CommandResult {
    if session.in_transaction {
        return Err(CommandError::InsideMulti);
    }
    match args.at(2).to_ascii_lowercase().as_slice() {
        b"on" => session.switch_replies(ReplyMode::On, Some("OK")),
        b"off" => session.switch_replies(ReplyMode::Off, None),
        b"skip" if session.reply_mode == ReplyMode::Off => {}
        b"skip" => session.switch_replies(ReplyMode::SkipNext, None),
        _ => return Err(CommandError::Syntax),
    }
    Ok(())
}
