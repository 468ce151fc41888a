//! `LPUSH`, `RPUSH`, `LPUSHX` and `RPUSHX`.

use crate::engine::End;
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// The effect of a push on a key that does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfMissing {
    Create,
    Skip,
}

pub(crate) fn push(
    session: &Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    end: End,
    if_missing: IfMissing,
) -> CommandResult {
    let creates = if_missing == IfMissing::Create;
    reply.count(session.engine.push_elements(args.at(1), end, args.from(2), creates)?);
    Ok(())
}
