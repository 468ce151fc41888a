//! `ZSCAN`.

use crate::ports::redis::commands::collection_scan::{Scanned, scan_elements};
use crate::ports::redis::commands::sorted_sets::members::sorted;
use crate::ports::redis::protocol::{Args, CommandResult, Reply, format_f64};
use crate::ports::redis::session::Session;

pub(crate) fn zscan(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    scan_elements(session, args, reply, Scanned::SortedSet, sorted, |member, reply| {
        reply.bulk(format_f64(member.score()));
    })
}
