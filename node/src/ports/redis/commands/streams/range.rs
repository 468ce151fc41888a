//! `XLEN`, `XRANGE` and `XREVRANGE`.

use rumour_crdt::Stream;

use super::entries::{stream_of, write_entries};
use super::id;
use crate::ports::redis::commands::arguments::integer;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// The order of the entries in a reply, by ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    Ascending,
    Descending,
}

pub(crate) fn xlen(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let len =
        session.engine.read(args.at(1), |view| stream_of(view).map(|stream| stream.map(Stream::len)))?;
    reply.count(len.unwrap_or(0));
    Ok(())
}

pub(crate) fn range(session: &Session, args: Args<'_>, reply: &mut Reply<'_>, order: Order) -> CommandResult {
    let reverses = order == Order::Descending;
    let (start, end) = if reverses { (args.at(3), args.at(2)) } else { (args.at(2), args.at(3)) };
    let ids = id::parse_start(start)?..=id::parse_end(end)?;
    let mut count = usize::MAX;
    for at in (4..args.len()).step_by(2) {
        let value = args.get(at + 1).filter(|_| args.at(at).eq_ignore_ascii_case(b"count"));
        count = usize::try_from(integer(value.ok_or(CommandError::Syntax)?)?).unwrap_or(0);
    }
    session.engine.read(args.at(1), |view| {
        match stream_of(view)? {
            None => reply.array(0),
            Some(_) if count == 0 => reply.null_array(),
            Some(stream) if reverses => write_entries(stream.range(ids).rev(), count, reply),
            Some(stream) => write_entries(stream.range(ids), count, reply),
        }
        Ok(())
    })
}
