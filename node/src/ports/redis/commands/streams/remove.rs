//! `XDEL` and `XTRIM`. A stream that loses its last entry still exists.

use std::collections::BTreeSet;

use super::id;
use super::trim::Trim;
use crate::engine::StreamMetadata;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn xdel(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let ids: Result<BTreeSet<_>, _> = args.from(2).map(id::parse).collect();
    reply.count(session.engine.write(args.at(1), |key| {
        let mut stream = key.stream()?;
        // Redis checks the key before the IDs.
        let Some(present) = stream.get() else { return Ok(0) };
        let ids = ids?;
        let highest = ids.iter().rfind(|id| present.range(**id..=**id).next().is_some());
        let Some(&highest) = highest else { return Ok(0) };
        let before = StreamMetadata::of(present);
        if highest > before.max_deleted_id {
            StreamMetadata { max_deleted_id: highest, ..before }.put(&mut stream)?;
        }
        let removed = stream.remove(|stream| ids.iter().flat_map(|id| stream.range(*id..=*id)).collect())?;
        Ok::<_, CommandError>(removed)
    })??);
    Ok(())
}

pub(crate) fn xtrim(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut trim = Trim::default();
    let mut at = 2;
    while at < args.len() {
        at = trim.parse_option(args, at)?.ok_or(CommandError::Syntax)?;
    }
    trim.check(true)?;
    reply.count(session.engine.write(args.at(1), |key| trim.apply(&mut key.stream()?))??);
    Ok(())
}
