//! `SCAN` and `KEYS`.

use crate::base::database::name_of;
use crate::base::glob;
use crate::redis::commands::arguments::owned;
use crate::redis::commands::collection_scan::{ScanOptions, Scanned, cursor};
use crate::redis::commands::type_names::type_called;
use crate::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::redis::session::{
    KeySearch, Matches, SCAN_COUNT_LIMIT, Session, keys_from, redis_type, write_keys, write_page,
};
use crate::store::CURSORS_END;

pub(crate) fn scan(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let cursor = cursor(args.at(1))?;
    // Reject cursors from older releases, which would silently end the scan.
    if cursor >= CURSORS_END {
        return Err(CommandError::Cursor);
    }
    let options = ScanOptions::parse(args, 2)?.only(Scanned::Keys)?;
    let kind = options.kind.map(type_called);
    let spans = session.spans_cluster()?;
    if spans || session.are_keys_scattered() {
        let (count, pattern) = (options.count, options.pattern.map(owned));
        session.defer_search(KeySearch::Page { cursor, count, pattern, kind, spans });
        return Ok(());
    }
    let engine = &session.engine;
    let (next, mut keys) = match kind {
        // No key has a type that does not exist: the scan ends at once.
        Some(None) => (0, Vec::new()),
        _ => keys_from(engine, session.database, cursor, options.count),
    };
    keys.retain(|key| glob::fits(options.pattern, name_of(key)));
    if let Some(kind) = kind {
        keys.retain(|key| engine.inspect(key, |view| view.map(|view| redis_type(view.value_type()))) == kind);
    }
    write_page(next, &keys, reply);
    Ok(())
}

pub(crate) fn keys(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let pattern = glob::selective(args.at(1));
    let spans = session.spans_cluster()?;
    // The search runs in steps, so that other connections are served in between.
    if !session.in_transaction {
        session.defer_search(KeySearch::All { pattern: pattern.map(owned), spans });
        return Ok(());
    }
    let (mut found, mut cursor) = (Matches::default(), 0);
    loop {
        let (next, keys) = session.engine.scan_database(session.database, cursor, SCAN_COUNT_LIMIT);
        found.take(keys, pattern)?;
        cursor = next;
        if cursor == 0 {
            break;
        }
    }
    write_keys(&found.keys, reply);
    Ok(())
}
