//! `ZREM`, `ZREMRANGEBYRANK`, `ZREMRANGEBYSCORE` and `ZREMRANGEBYLEX`.

use rumour_crdt::Kind;

use crate::engine::Engine;
use crate::ports::redis::commands::sorted_sets::bounds::{Bounds, By};
use crate::ports::redis::commands::sorted_sets::members::{Scored, sorted};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn zrem(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.count(session.engine.remove_elements(args.at(1), Kind::SortedSet, &args.from(2))?);
    Ok(())
}

/// Returns whether a request removes a range of few members.
pub(crate) fn removes_few(engine: &Engine, args: Args<'_>, by: By) -> bool {
    Bounds::parse(by, args.at(2), args.at(3))
        .is_ok_and(|bounds| bounds.visits_few(engine, args.at(1), usize::MAX))
}

pub(crate) fn remove_by(session: &Session, args: Args<'_>, reply: &mut Reply<'_>, by: By) -> CommandResult {
    let bounds = Bounds::parse(by, args.at(2), args.at(3))?;
    reply.count(remove_range(&session.engine, args.at(1), bounds, false, usize::MAX)?.len());
    Ok(())
}

/// Removes the first `limit` members of a range in one change, and returns them.
pub(super) fn remove_range(
    engine: &Engine,
    key: &[u8],
    bounds: Bounds<'_>,
    reverse: bool,
    limit: usize,
) -> Result<Vec<Scored>, CommandError> {
    engine.write(key, |key| {
        let Some(fields) = sorted(key.view())? else { return Ok(Vec::new()) };
        let removed: Vec<Scored> = bounds.select(fields, reverse, 0, limit);
        if !removed.is_empty() {
            key.sorted()?.remove_all(removed.iter().map(|(name, _)| &name[..]));
        }
        Ok(removed)
    })?
}
