//! `ZSCORE`, `ZMSCORE` and `ZCARD`.

use rumour_crdt::Kind;

use crate::ports::redis::commands::collections::read_collection;
use crate::ports::redis::commands::single_elements::{of_kind, read_element};
use crate::ports::redis::commands::sorted_sets::members::sorted;
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn zscore(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.double_or_null(read_element(session, args.at(1), Kind::SortedSet, args.at(2), |it| it.score())?);
    Ok(())
}

pub(crate) fn zmscore(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    session.engine.read(args.at(1), |view| {
        let set = of_kind(view, Kind::SortedSet)?;
        reply.array(args.len() - 2);
        for member in args.from(2) {
            reply.double_or_null(set.and_then(|set| set.element(member, |member| member.score())));
        }
        Ok(())
    })
}

pub(crate) fn zcard(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(read_collection(session, args.at(1), sorted, |fields, _| fields.len())?);
    Ok(())
}
