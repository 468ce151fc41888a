//! `DBSIZE`.

use super::require_server;
use crate::redis::protocol::{Args, CommandResult, Reply};
use crate::redis::session::Session;

pub(crate) fn dbsize(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    require_server(session, "DBSIZE")?;
    reply.count(session.engine.database_len(session.database));
    Ok(())
}
