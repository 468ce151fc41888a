//! `LSET`, `LINSERT`, `LREM` and `LTRIM`.

use rumour_crdt::List;

use super::elements::{directed, rank};
use crate::ports::redis::commands::arguments::{element_count, integer, ranks};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn lset(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    session.engine.write(args.at(1), |key| {
        let mut list = key.list()?;
        let len = list.get().ok_or(CommandError::NoSuchKey)?.len();
        match rank(integer(args.at(2))?, len) {
            Some(rank) if list.set(rank, args.at(3))? => Ok(()),
            _ => Err(CommandError::Other("index out of range".to_owned())),
        }
    })??;
    reply.ok();
    Ok(())
}

pub(crate) fn linsert(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let is_after = args.at(2).eq_ignore_ascii_case(b"after");
    if !is_after && !args.at(2).eq_ignore_ascii_case(b"before") {
        return Err(CommandError::Syntax);
    }
    session.engine.write(args.at(1), |key| {
        let mut list = key.list()?;
        match list.get().map(|list| (list.iter().position(|element| element.value == args.at(3)), list.len()))
        {
            None => reply.integer(0),
            Some((None, _)) => reply.integer(-1),
            Some((Some(pivot), len)) => {
                list.insert(pivot + usize::from(is_after), args.at(4))?;
                reply.count(len + 1);
            }
        }
        Ok(())
    })?
}

pub(crate) fn lrem(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (end, count) = directed(element_count(args.at(2))?);
    let count = if count == 0 { usize::MAX } else { count };
    reply.count(session.engine.write(args.at(1), |key| {
        key.list()?.remove(|list| {
            end.elements(list).filter(|element| element.value == args.at(3)).take(count).collect()
        })
    })??);
    Ok(())
}

pub(crate) fn ltrim(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let start = integer(args.at(2))?;
    let stop = integer(args.at(3))?;
    session.engine.write(args.at(1), |key| {
        let mut list = key.list()?;
        list.trim(ranks(start, stop, list.get().map_or(0, List::len)))
    })??;
    reply.ok();
    Ok(())
}
