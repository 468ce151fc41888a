//! `SSCAN`.

use crate::ports::redis::commands::collection_scan::{ScanOptions, Scanned, cursor, start_page, walk};
use crate::ports::redis::commands::sets::members::members;
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn sscan(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let cursor = cursor(args.at(2))?;
    session.engine.read(args.at(1), |view| {
        let now_ms = view.map_or(0, |view| view.now_ms());
        let Some(fields) = members(view)? else {
            start_page(reply, 0, 0);
            return Ok(());
        };
        let options = ScanOptions::parse(args, 3)?.only(Scanned::Set)?;
        let (next, found) = walk(fields, cursor, &options, now_ms);
        start_page(reply, next, found.len());
        for member in found {
            reply.bulk(member.name());
        }
        Ok(())
    })
}
