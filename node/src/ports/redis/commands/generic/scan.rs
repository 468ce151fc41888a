//! `SCAN` and `KEYS`.

use crate::base::glob;
use crate::ports::redis::commands::arguments::owned;
use crate::ports::redis::commands::collection_scan::{ScanOptions, Scanned, cursor};
use crate::ports::redis::commands::type_names::type_called;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::{KeySearch, Session};
use crate::replica::store::CURSORS_END;

pub(crate) fn scan(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let cursor = cursor(args.at(1))?;
    // No scan returns such a cursor, and it would silently end the scan.
    if cursor >= CURSORS_END {
        return Err(CommandError::Cursor);
    }
    let options = ScanOptions::parse(args, 2)?.only(Scanned::Keys)?;
    let kind = options.kind.map(type_called);
    // No key has a type that does not exist, so the scan ends at once.
    let cursor = if kind == Some(None) { CURSORS_END } else { cursor };
    let pattern = options.pattern.map(owned);
    session
        .search_keys(KeySearch::Page { cursor, count: options.count, pattern, kind: kind.flatten() }, reply)
}

pub(crate) fn keys(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    session.search_keys(KeySearch::All { pattern: glob::selective(args.at(1)).map(owned) }, reply)
}
