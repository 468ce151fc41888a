//! Reads the keys of the cluster with `RUMOUR.EXPORT`.

use redis_rs::Value;
use rumour::internals::{SystemClock, WallClock};
use rumour::rdb::Key;

use super::report::{Reason, Report};
use crate::cli::Failure;
use crate::cli::left_out::{keys, shown};
use crate::cli::output::complain;
use crate::cli::redis_client::{Connection, code, first_error, text};
use crate::cli::retries::Retries;

const PROGRESS_INTERVAL_MS: u64 = 5_000;
const UNEXPECTED: &str = "a reply in an unexpected form";

/// A reply to `RUMOUR.EXPORT`.
struct Page {
    next: String,
    /// Each key with the reply that `DUMP` would get.
    rows: Vec<(Key, Value)>,
    unread: Vec<String>,
}

/// Passes each key with its payload to `take`, and counts it in the report.
pub(super) fn read(
    connection: &mut Connection,
    report: &mut Report,
    mut take: impl FnMut(&Key, &[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut cursor = "0".to_owned();
    let mut reported_at_ms = SystemClock.now_ms();
    loop {
        let Page { next, rows, unread } =
            parse_page(request_page(connection, &cursor)?).ok_or_else(|| connection.refusal(UNEXPECTED))?;
        report.unread_nodes.extend(unread);
        for (key, dumped) in rows {
            if let Value::BulkString(dumped) = &dumped {
                take(&key, dumped)?;
                report.exported += 1;
            } else {
                report.left_out.entry(reason_of(&key, &dumped)?).or_default().add(&key);
            }
        }
        if next == "0" {
            return Ok(());
        }
        cursor = next;
        let now_ms = SystemClock.now_ms();
        if now_ms.abs_diff(reported_at_ms) >= PROGRESS_INTERVAL_MS {
            reported_at_ms = now_ms;
            complain(&format!("{} exported", keys(report.exported)));
        }
    }
}

/// Requests a page until it gets no transient error.
fn request_page(connection: &mut Connection, cursor: &str) -> Result<Value, Failure> {
    let mut retries = Retries::default();
    loop {
        let reply = connection.call(&["RUMOUR.EXPORT", cursor])?;
        // An error inside a page concerns only one key.
        if matches!(reply, Value::Array(_)) {
            return Ok(reply);
        }
        let error = first_error(&reply).unwrap_or_else(|| UNEXPECTED.to_owned());
        if !matches!(code(&error), "LOADING" | "TRYAGAIN" | "BUSY") || !retries.wait(&error) {
            return Err(connection.refusal(&error));
        }
    }
}

fn parse_page(page: Value) -> Option<Page> {
    let Value::Array(parts) = page else { return None };
    let Ok([cursor, Value::Array(rows), Value::Array(unread)]) = <[Value; 3]>::try_from(parts) else {
        return None;
    };
    Some(Page {
        next: text(&cursor)?.to_owned(),
        rows: rows.into_iter().map(parse_row).collect::<Option<_>>()?,
        unread: unread.iter().filter_map(text).map(str::to_owned).collect(),
    })
}

fn parse_row(row: Value) -> Option<(Key, Value)> {
    let Value::Array(parts) = row else { return None };
    let Ok([Value::Int(database), Value::BulkString(name), Value::Int(expiry), dumped]) =
        <[Value; 4]>::try_from(parts)
    else {
        return None;
    };
    Some((
        Key { database: u64::try_from(database).ok()?, name, expires_at_ms: u64::try_from(expiry).ok() },
        dumped,
    ))
}

/// Returns the reason why a key has no payload. Fails for an error that should not merely leave the key out.
fn reason_of(key: &Key, dumped: &Value) -> Result<Reason, Failure> {
    let reasons = [
        ("ERR the key holds a", Reason::NoFormat),
        ("ERR both sides of a partition", Reason::RepeatedId),
        ("ERR the reply is longer", Reason::TooLarge),
    ];
    let Some(error) = first_error(dumped) else { return Ok(Reason::Gone) };
    reasons.into_iter().find_map(|(start, reason)| error.starts_with(start).then_some(reason)).ok_or_else(
        || {
            Failure::failed(format!(
                "cannot read \"{}\" in database {}: {error}",
                shown(&key.name),
                key.database
            ))
        },
    )
}
