//! `ZPOPMIN`, `ZPOPMAX`, `ZMPOP` and their blocking forms.
//!
//! The handler of a blocking command makes one attempt, and replies with null if it finds nothing.

use crate::base::database::name_of;
use crate::base::worker;
use crate::ports::redis::commands::arguments::{at_most, blocking_timeout, positive_count};
use crate::ports::redis::commands::multi_pop::{MANY_POPPED, MultiPop};
use crate::ports::redis::commands::sorted_sets::bounds::Bounds;
use crate::ports::redis::commands::sorted_sets::members::{Scored, write_members};
use crate::ports::redis::commands::sorted_sets::remove::remove_range;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;
use crate::replica::waiters::Interest;

pub(crate) fn zmpop(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let request = MultiPop::parse(args, 1, End::parse)?;
    pop_members(session, request, Format::KeyAndMembers, reply)
}

pub(crate) fn bzmpop(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let request = MultiPop::parse(args, 2, End::parse)?;
    blocking_timeout(args.at(1))?;
    pop_members(session, request, Format::KeyAndMembers, reply)
}

pub(crate) fn bzmpop_interest(args: Args<'_>) -> Option<Interest> {
    MultiPop::parse(args, 2, End::parse).ok().map(|_| Interest::Take)
}

pub(crate) fn pop(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>, end: End) -> CommandResult {
    at_most(args, 3)?;
    let count = args.get(2).map(positive_count).transpose()?;
    let request = MultiPop { keys: args.until(2).without(1), end, count: count.unwrap_or(1) };
    let format = if count.is_some() { Format::Members } else { Format::Member };
    pop_members(session, request, format, reply)
}

pub(crate) fn pop_first(
    session: &mut Session,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    end: End,
) -> CommandResult {
    let timeout_at = args.len() - 1;
    blocking_timeout(args.at(timeout_at))?;
    let request = MultiPop { keys: args.until(timeout_at).without(1), end, count: 1 };
    pop_members(session, request, Format::KeyAndMember, reply)
}

/// The end of a sorted set from which members are removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Lowest,
    Highest,
}

impl End {
    fn parse(argument: &[u8]) -> Result<Self, CommandError> {
        match argument {
            _ if argument.eq_ignore_ascii_case(b"min") => Ok(Self::Lowest),
            _ if argument.eq_ignore_ascii_case(b"max") => Ok(Self::Highest),
            _ => Err(CommandError::Syntax),
        }
    }
}

/// The form of the reply.
#[derive(Debug, Clone, Copy)]
enum Format {
    /// A member and its score, in a flat array in both protocols.
    Member,
    Members,
    /// The key, a member and its score.
    KeyAndMember,
    /// The key and an array of members, which are paired with their scores in both protocols.
    KeyAndMembers,
}

/// Removes members from the first key that has any.
fn pop_members(
    session: &Session,
    request: MultiPop<'_, End>,
    format: Format,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let MultiPop { keys, end, count } = request;
    for key in keys.from(0) {
        let remove = || remove_range(&session.engine, key, Bounds::Rank(0, -1), end == End::Highest, count);
        let members = if count > MANY_POPPED { worker::occupy(remove) } else { remove() }?;
        if !members.is_empty() {
            format.write(reply, name_of(key), &members);
            return Ok(());
        }
    }
    format.write(reply, b"", &[]);
    Ok(())
}

impl Format {
    fn write(self, reply: &mut Reply<'_>, key: &[u8], members: &[Scored]) {
        let write_flat = |reply: &mut Reply<'_>, (name, score): &Scored| {
            reply.bulk(name);
            reply.double(*score);
        };
        match (self, members.first()) {
            (Format::Members, _) | (Format::Member, None) => write_members(reply, members, true),
            (Format::KeyAndMember | Format::KeyAndMembers, None) => reply.null_array(),
            (Format::Member, Some(member)) => {
                reply.array(2);
                write_flat(reply, member);
            }
            (Format::KeyAndMember, Some(member)) => {
                reply.array(3);
                reply.bulk(key);
                write_flat(reply, member);
            }
            (Format::KeyAndMembers, Some(_)) => {
                reply.array(2);
                reply.bulk(key);
                reply.array(members.len());
                for member in members {
                    reply.array(2);
                    write_flat(reply, member);
                }
            }
        }
    }
}
