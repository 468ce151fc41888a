//! `DBSIZE`.

use super::require_server;
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn dbsize(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    require_server(session, "DBSIZE")?;
    reply.count(session.engine.database_len(session.database));
    Ok(())
}
