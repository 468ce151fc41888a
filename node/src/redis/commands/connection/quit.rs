//! `QUIT`.

use crate::redis::protocol::{Args, CommandResult, Reply};
use crate::redis::session::Session;

pub(crate) fn quit(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    session.closing = true;
    reply.ok();
    Ok(())
}
