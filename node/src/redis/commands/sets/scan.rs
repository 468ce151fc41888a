//! `SSCAN`.

use rumour_crdt::OwnedName;

use crate::redis::commands::collection_scan::{ScanOptions, Scanned, cursor, walk};
use crate::redis::commands::sets::members::members;
use crate::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::redis::session::Session;

pub(crate) fn sscan(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let cursor = cursor(args.at(2))?;
    let (next, found) = session.engine.read(args.at(1), |view| {
        let now_ms = view.map_or(0, |view| view.now_ms());
        let Some(fields) = members(view)? else { return Ok((0, Vec::new())) };
        let options = ScanOptions::parse(args, 3)?.only(Scanned::Set)?;
        let (next, found) = walk(fields, cursor, &options, now_ms);
        Ok::<_, CommandError>((
            next,
            found.into_iter().map(|member| OwnedName::from(member.name())).collect::<Vec<_>>(),
        ))
    })?;
    reply.array(2);
    reply.bulk(next.to_string());
    reply.bulk_array(found.iter());
    Ok(())
}
