//! `SSCAN`.

use crate::ports::redis::commands::collection_scan::{Scanned, scan_elements};
use crate::ports::redis::commands::sets::members::members;
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn sscan(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    scan_elements(session, args, reply, Scanned::Set, members, |_, _| ())
}
