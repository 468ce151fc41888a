//! `ZSCAN`.

use crate::ports::redis::commands::collection_scan::{ScanOptions, Scanned, cursor, start_page, walk};
use crate::ports::redis::commands::sorted_sets::members::sorted;
use crate::ports::redis::protocol::{Args, CommandResult, Reply, format_f64};
use crate::ports::redis::session::Session;

pub(crate) fn zscan(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let cursor = cursor(args.at(2))?;
    session.engine.read(args.at(1), |view| {
        let now_ms = view.map_or(0, |view| view.now_ms());
        let Some(fields) = sorted(view)? else {
            start_page(reply, 0, 0);
            return Ok(());
        };
        let options = ScanOptions::parse(args, 3)?.only(Scanned::SortedSet)?;
        let (next, found) = walk(fields, cursor, &options, now_ms);
        let with_scores = !options.wants_only_names();
        start_page(reply, next, if with_scores { found.len() * 2 } else { found.len() });
        for member in found {
            reply.bulk(member.name());
            if with_scores {
                reply.bulk(format_f64(member.score()));
            }
        }
        Ok(())
    })
}
