//! `HSCAN`.

use crate::ports::redis::commands::collection_scan::{ScanOptions, Scanned, cursor, start_page, walk};
use crate::ports::redis::commands::hashes::fields::fields;
use crate::ports::redis::commands::hashes::get::{Parts, write_field};
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn hscan(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let cursor = cursor(args.at(2))?;
    session.engine.read(args.at(1), |view| {
        let Some((fields, now_ms)) = fields(view)? else {
            start_page(reply, 0, 0);
            return Ok(());
        };
        let options = ScanOptions::parse(args, 3)?.only(Scanned::Hash)?;
        let (next, found) = walk(fields, cursor, &options, now_ms);
        let parts = if options.wants_only_names() { Parts::Names } else { Parts::Both };
        start_page(reply, next, if options.wants_only_names() { found.len() } else { found.len() * 2 });
        for field in found {
            write_field(reply, parts, field);
        }
        Ok(())
    })
}
