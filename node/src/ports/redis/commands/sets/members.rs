//! `SMEMBERS`, `SISMEMBER`, `SMISMEMBER` and `SCARD`, and helpers shared by the set commands.

use rumour_crdt::{Fields, Kind, Member, OwnedName};

use crate::engine::View;
use crate::ports::redis::commands::collections::read_collection;
use crate::ports::redis::commands::single_elements::{of_kind, read_element};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// Returns the members of a key that must be a set.
pub(crate) fn members(view: Option<View<'_>>) -> Result<Option<&Fields<()>>, CommandError> {
    view.map(|view| view.members().ok_or(CommandError::WrongType)).transpose()
}

/// Returns copies of all member names, so that the set is not locked while they are used.
pub(crate) fn names(session: &Session, key: &[u8]) -> Result<Vec<OwnedName>, CommandError> {
    read_collection(session, key, members, |fields, now_ms| {
        fields.members(now_ms).map(|member| member.name().into()).collect()
    })
}

/// Replies with a set of `len` names.
pub(crate) fn write_set(
    reply: &mut Reply<'_>,
    len: usize,
    names: impl IntoIterator<Item = impl AsRef<[u8]>>,
) {
    reply.set(len);
    for name in names {
        reply.bulk(name);
        if reply.overflowed() {
            break;
        }
    }
}

pub(crate) fn smembers(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    session.engine.read(args.at(1), |view| {
        let now_ms = view.map_or(0, |view| view.now_ms());
        match members(view)? {
            Some(fields) => write_set(reply, fields.count(now_ms), fields.members(now_ms).map(Member::name)),
            None => reply.set(0),
        }
        Ok(())
    })
}

pub(crate) fn sismember(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let found = read_element(session, args.at(1), Kind::Set, args.at(2), |_| ())?;
    reply.integer(i64::from(found.is_some()));
    Ok(())
}

pub(crate) fn smismember(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    session.engine.read(args.at(1), |view| {
        let set = of_kind(view, Kind::Set)?;
        reply.array(args.len() - 2);
        for member in args.from(2) {
            reply.integer(i64::from(set.and_then(|set| set.element(member, |_| ())).is_some()));
        }
        Ok(())
    })
}

pub(crate) fn scard(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(read_collection(session, args.at(1), members, |fields, _| fields.len())?);
    Ok(())
}
