//! `DEL`, `UNLINK`, `DELEX` and `DELIFEQ`.

use crate::ports::redis::commands::arguments::string;
use crate::ports::redis::commands::strings::set_options::Comparison;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// Deletes the keys in order. If one deletion fails, the earlier keys stay deleted.
pub(crate) fn del(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let engine = &session.engine;
    let delete =
        || args.from(1).try_fold(0, |deleted, key| engine.delete(key).map(|was| deleted + usize::from(was)));
    reply.count(if args.len() > 2 { engine.replica().as_unit(delete) } else { delete() }?);
    Ok(())
}

/// Handles `DELEX key [IFEQ value | IFNE value]`.
pub(crate) fn delex(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let comparison = match args.len() {
        2 => return del(session, args, reply),
        4 => Comparison::parse(args, 2).ok_or(CommandError::Syntax)?,
        _ => return Err(CommandError::Arity { command: "delex" }),
    };
    delete_if(comparison, session, args.at(1), reply)
}

pub(crate) fn delifeq(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    delete_if(Comparison::equal_to(args.at(2)), session, args.at(1), reply)
}

fn delete_if(
    comparison: Comparison<'_>,
    session: &Session,
    key: &[u8],
    reply: &mut Reply<'_>,
) -> CommandResult {
    let is_deleted = session.engine.write(key, |key| {
        let current = string(key.view())?;
        Ok::<_, CommandError>(current.is_some_and(|current| comparison.holds(Some(&current))) && key.delete())
    })??;
    reply.integer(i64::from(is_deleted));
    Ok(())
}
