//! `HSCAN`.

use crate::ports::redis::commands::collection_scan::{Scanned, scan_elements};
use crate::ports::redis::commands::hashes::fields::fields;
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn hscan(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    scan_elements(session, args, reply, Scanned::Hash, fields, |field, reply| {
        field.with_text(|text| reply.bulk(text));
    })
}
