//! `QUIT`.

use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn quit(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    session.closing = true;
    reply.ok();
    Ok(())
}
