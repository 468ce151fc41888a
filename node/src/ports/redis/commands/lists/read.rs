//! `LLEN`, `LINDEX` and `LRANGE`.

use rumour_crdt::List;

use super::elements::{list, rank};
use crate::ports::redis::commands::arguments::{integer, ranks};
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn llen(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(session.engine.read(args.at(1), |view| list(view).map(|list| list.map_or(0, List::len)))?);
    Ok(())
}

pub(crate) fn lindex(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    session.engine.read(args.at(1), |view| {
        let element = match list(view)? {
            Some(list) => rank(integer(args.at(2))?, list.len()).and_then(|rank| list.get(rank)),
            None => None,
        };
        reply.bulk_or_null(element.map(|element| element.value));
        Ok(())
    })
}

pub(crate) fn lrange(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let start = integer(args.at(2))?;
    let stop = integer(args.at(3))?;
    session.engine.read(args.at(1), |view| {
        let list = list(view)?;
        let ranks = ranks(start, stop, list.map_or(0, List::len));
        reply.array(ranks.len());
        list.into_iter()
            .flat_map(|list| list.range(ranks.clone()))
            .for_each(|element| reply.bulk(element.value));
        Ok(())
    })
}
