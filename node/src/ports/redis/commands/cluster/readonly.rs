//! `READONLY`, `READWRITE` and `ASKING`.

use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// Replies `OK` and does nothing else, because every node accepts reads and writes.
pub(crate) fn accept(_: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.ok();
    Ok(())
}
