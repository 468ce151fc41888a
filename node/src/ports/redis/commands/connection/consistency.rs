//! `RUMOUR.CONSISTENCY`: the number of owners that take part in a connection's reads and writes.

use crate::base::consistency::Consistency;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// The level name that selects the consistency level of the key's namespace.
const DEFAULT: &str = "default";

/// `RUMOUR.CONSISTENCY [READ level] [WRITE level]`
///
/// A level is `ONE`, `QUORUM`, `ALL`, or `DEFAULT` for that of the key's namespace. Replies `OK`, or without
/// arguments with a map of both levels. Fails for any other level.
///
/// Example: `RUMOUR.CONSISTENCY READ QUORUM WRITE ONE`
pub(crate) fn consistency(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut levels = session.engine.levels();
    if args.len() == 1 {
        reply.map(2);
        for (kind, level) in [("read", levels.read), ("write", levels.write)] {
            reply.bulk(kind);
            reply.bulk(level.map_or_else(|| DEFAULT.to_owned(), |level| level.to_string()));
        }
        return Ok(());
    }
    let mut at = 1;
    while let Some(kind) = args.get(at) {
        let level = level(args.get(at + 1).unwrap_or_default())?;
        match kind {
            kind if kind.eq_ignore_ascii_case(b"read") => levels.read = level,
            kind if kind.eq_ignore_ascii_case(b"write") => levels.write = level,
            _ => return Err(CommandError::Consistency),
        }
        at += 2;
    }
    session.set_consistency(levels);
    reply.ok();
    Ok(())
}

fn level(name: &[u8]) -> Result<Option<Consistency>, CommandError> {
    if name.eq_ignore_ascii_case(DEFAULT.as_bytes()) {
        return Ok(None);
    }
    let level = std::str::from_utf8(name).ok().and_then(|name| name.parse().ok());
    level.map(Some).ok_or(CommandError::Consistency)
}
