//! `SELECT` and `SWAPDB`.

use crate::ports::redis::commands::arguments::database_index;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn select(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    session.select_refused = true;
    let database = database_index(args.at(1))?;
    session.select_refused = false;
    session.select(database);
    reply.ok();
    Ok(())
}

pub(crate) fn swap(_: &mut Session, _: Args<'_>, _: &mut Reply<'_>) -> CommandResult {
    Err(CommandError::SwapDatabases)
}
