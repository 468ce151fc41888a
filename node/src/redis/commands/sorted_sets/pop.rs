//! `ZPOPMIN`, `ZPOPMAX`, `ZMPOP` and their blocking forms.
//!
//! The handler of a blocking command makes one attempt, and replies with null if it finds nothing.

use bytes::Bytes;
use smallvec::SmallVec;

use crate::base::database::name_of;
use crate::caching::waiters::Interest;
use crate::engine::{Engine, Writer};
use crate::redis::commands::arguments::{blocking_timeout, owned, positive_count};
use crate::redis::commands::multi_pop::MultiPop;
use crate::redis::commands::sorted_sets::bounds::Bounds;
use crate::redis::commands::sorted_sets::members::{Scored, sorted, write_members};
use crate::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::redis::session::{LongChange, RemovedElements, Session};

pub(crate) fn zpopmin(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    pop(session, args, reply, End::Lowest)
}

pub(crate) fn zpopmax(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    pop(session, args, reply, End::Highest)
}

pub(crate) fn bzpopmin(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    pop_first(session, args, reply, End::Lowest)
}

pub(crate) fn bzpopmax(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    pop_first(session, args, reply, End::Highest)
}

pub(crate) fn zmpop(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let request = MultiPop::parse(args, 1, End::parse)?;
    session.run_long_change(Popping::new(request, Format::KeyAndMembers), reply)
}

pub(crate) fn bzmpop(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let request = MultiPop::parse(args, 2, End::parse)?;
    blocking_timeout(args.at(1))?;
    session.run_long_change(Popping::new(request, Format::KeyAndMembers), reply)
}

pub(crate) fn bzmpop_interest(args: Args<'_>) -> Option<Interest> {
    MultiPop::parse(args, 2, End::parse).ok().map(|_| Interest::Take)
}

fn pop(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>, end: End) -> CommandResult {
    if args.len() > 3 {
        return Err(CommandError::Syntax);
    }
    let count = args.get(2).map(positive_count).transpose()?;
    let request = MultiPop { keys: args.until(2).without(1), end, count: count.unwrap_or(1) };
    let format = if count.is_some() { Format::Members } else { Format::Member };
    session.run_long_change(Popping::new(request, format), reply)
}

fn pop_first(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>, end: End) -> CommandResult {
    let timeout_at = args.len() - 1;
    blocking_timeout(args.at(timeout_at))?;
    let request = MultiPop { keys: args.until(timeout_at).without(1), end, count: 1 };
    session.run_long_change(Popping::new(request, Format::KeyAndMember), reply)
}

/// The end of a sorted set from which members are removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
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

/// The state of a command that removes members in steps, from the first of its keys that has any.
#[derive(Debug)]
struct Popping {
    keys: SmallVec<[Bytes; 1]>,
    /// The index of the key from which members are removed.
    current: usize,
    end: End,
    format: Format,
    popped: RemovedElements<Scored>,
}

impl Popping {
    fn new(MultiPop { keys, end, count }: MultiPop<'_, End>, format: Format) -> Self {
        let keys = keys.from(0).map(owned).collect();
        Self { keys, current: 0, end, format, popped: RemovedElements::up_to(count) }
    }
}

/// Removes up to `limit` of the lowest or highest members, and returns them.
fn pop_up_to(key: &mut Writer<'_>, end: End, limit: usize) -> Result<Vec<Scored>, CommandError> {
    let Some(fields) = sorted(key.view())? else { return Ok(Vec::new()) };
    let removed = Bounds::Rank(0, -1).select(fields, end == End::Highest, 0, limit);
    if !removed.is_empty() {
        let mut elements = key.sorted()?;
        for (name, _) in &removed {
            elements.remove(name);
        }
    }
    Ok(removed)
}

impl LongChange for Popping {
    fn step(&mut self, engine: &Engine, most: usize) -> Result<bool, CommandError> {
        loop {
            let key = &self.keys[self.current];
            let end = self.end;
            let is_complete =
                self.popped.step(most, |limit| engine.write(key, |key| pop_up_to(key, end, limit))?)?;
            if !self.popped.elements.is_empty() || self.current + 1 == self.keys.len() {
                return Ok(is_complete);
            }
            self.current += 1;
        }
    }

    fn write(&self, reply: &mut Reply<'_>) {
        let key = name_of(&self.keys[self.current]);
        let members = &self.popped.elements;
        let write_flat = |reply: &mut Reply<'_>, (name, score): &Scored| {
            reply.bulk(name);
            reply.double(*score);
        };
        match (self.format, members.first()) {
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
