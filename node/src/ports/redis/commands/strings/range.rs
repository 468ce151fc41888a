//! `GETRANGE`, `SETRANGE`, `APPEND` and `STRLEN`.
//!
//! Each change replaces the whole value, so the later of two concurrent changes wins.

use crate::ports::redis::commands::arguments::{integer, ranks, string};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;
use crate::replica::state::limits::WriteLimits;

pub(crate) fn strlen(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let len = session.engine.read(args.at(1), |view| view.map_or(Some(0), |view| view.text_len()));
    reply.count(len.ok_or(CommandError::WrongType)?);
    Ok(())
}

fn check_length(limits: &WriteLimits, bytes: usize) -> CommandResult {
    if bytes > limits.configured.value_bytes {
        return Err(CommandError::StringTooLong);
    }
    Ok(limits.check_value(bytes)?)
}

/// Returns the positions from `start` to `end`, inclusive, in a value of length `len`. Negative positions
/// count from the end, and those before the beginning stand for the first position.
pub(crate) fn clamped(start: i64, end: i64, len: usize) -> std::ops::Range<usize> {
    let first = -i64::try_from(len).unwrap_or(i64::MAX);
    ranks(start, end.max(first), len)
}

/// `GETRANGE` and `SUBSTR`.
pub(crate) fn getrange(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let start = integer(args.at(2))?;
    let end = integer(args.at(3))?;
    let value = session.engine.read(args.at(1), string)?.unwrap_or_default();
    let is_reversed = end < start && start < 0;
    reply.bulk(&value[if is_reversed { 0..0 } else { clamped(start, end, value.len()) }]);
    Ok(())
}

/// Writes `part` into a string, keeps its expiry, and replies with its length. `offset` maps the current length to the
/// start of the part, or to `None` if nothing changes.
fn edit(
    session: &Session,
    key: &[u8],
    reply: &mut Reply<'_>,
    part: &[u8],
    offset: impl FnOnce(usize) -> Option<usize>,
) -> CommandResult {
    let len = session.engine.write(key, |key| {
        let present = string(key.view())?.map_or(0, |present| present.len());
        let Some(start) = offset(present) else { return Ok(present) };
        let written = start..start.saturating_add(part.len());
        let len = present.max(written.end);
        check_length(key.limits(), len)?;
        key.change_value(len - present, std::slice::from_ref(&written), |value| {
            value.resize(len, 0);
            value[written.clone()].copy_from_slice(part);
        });
        Ok::<_, CommandError>(len)
    })??;
    reply.count(len);
    Ok(())
}

pub(crate) fn append(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    edit(session, args.at(1), reply, args.at(2), Some)
}

pub(crate) fn setrange(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let offset = integer(args.at(2))?;
    let part = args.at(3);
    let offset = usize::try_from(offset).map_err(|_| CommandError::OffsetRange)?;
    edit(session, args.at(1), reply, part, |_| (!part.is_empty()).then_some(offset))
}
