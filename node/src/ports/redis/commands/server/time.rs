//! `TIME`.

use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// Replies with the seconds since the Unix epoch and the microseconds. Uses the cluster's clock, which has
/// millisecond resolution.
pub(crate) fn time(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let now_ms = session.engine.date_ms();
    reply.array(2);
    reply.bulk((now_ms / 1000).to_string());
    reply.bulk((now_ms % 1000 * 1000).to_string());
    Ok(())
}
