//! `EXISTS` and `TOUCH`.

use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// Handles `EXISTS` and `TOUCH`. Both count as a use of the key for eviction.
pub(crate) fn exists(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(args.from(1).filter(|key| session.engine.exists(key)).count());
    Ok(())
}
