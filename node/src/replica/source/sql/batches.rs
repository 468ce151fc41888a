//! Runs batches so that a bad row, a deadlock or the order of rows does not fail the other rows.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::database::{Change, Database, Found};
use super::failure::Failure;
use super::layout::{Layout, PURGE_ROWS_MAX};
use crate::replica::source::WriteStamp;

/// Maximum number of attempts, per call, at a transaction that fails because of concurrent ones.
const ATTEMPTS_MAX: usize = 5;

/// Reads rows. A key that the database cannot encode, or whose row it cannot return, is passed to `skip`.
pub(super) async fn select(
    database: &dyn Database,
    layout: &Layout,
    keys: &[&[u8]],
    skip: impl Fn(&[u8], &Failure),
) -> Result<Found, Failure> {
    let mut found = Found::new();
    let mut batches = vec![keys];
    while let Some(batch) = batches.pop() {
        match (database.select(layout, batch).await, batch) {
            (Ok(rows), _) => found.extend(rows),
            (Err(failure @ Failure::Data(_)), [key]) => skip(key, &failure),
            (Err(Failure::Data(_)), [_, _, ..]) => batches.extend(halves(batch)),
            (Err(failure), _) => return Err(failure),
        }
    }
    Ok(found)
}

/// Writes all changes or none. They are all values or all deletes.
pub(super) async fn write(
    database: &dyn Database,
    layout: &Layout,
    changes: &[Change<'_>],
) -> Result<(), Failure> {
    let mut attempts = 1;
    let failure = loop {
        match write_once(database, layout, changes).await {
            Ok(()) => return Ok(()),
            Err(Failure::Contention(_)) if attempts < ATTEMPTS_MAX => attempts += 1,
            Err(Failure::Check(message)) if layout.has_other_columns => break Failure::Conflict(message),
            Err(failure) => break failure,
        }
    };
    match changes {
        // A table may refuse the marker for a key without a row, or the key itself. Then there is nothing to delete.
        [Change { key, value: None, .. }] if failure.is_row_error() => {
            match (database.select(layout, &[key]).await, failure) {
                (Ok(found), _) if found.is_empty() => Ok(()),
                (Err(Failure::Data(_)), Failure::Data(_)) => Ok(()),
                (Ok(_) | Err(Failure::Data(_)), failure) | (Err(failure), _) => Err(failure),
            }
        }
        _ => Err(failure),
    }
}

async fn write_once(database: &dyn Database, layout: &Layout, changes: &[Change<'_>]) -> Result<(), Failure> {
    match changes.first() {
        None => Ok(()),
        Some(Change { value: None, .. }) if layout.stamp.is_none() => {
            let keys: Vec<_> = changes.iter().map(|change| change.key).collect();
            database.delete(layout, &keys, None).await.map(drop)
        }
        Some(_) => match database.upsert(layout, changes, false).await {
            // A unique index is checked row by row, so no order of updates lets two rows swap their values.
            Err(duplicate @ Failure::Duplicate(_)) if changes.len() > 1 && layout.can_clear_values() => {
                let cleared = database.upsert(layout, changes, true).await;
                cleared.map_err(|failure| if failure.is_row_error() { duplicate } else { failure })
            }
            written => written,
        },
    }
}

/// Deletes the markers below a stamp, except those that the database refuses, for example because a foreign key refers to them.
///
/// `kept` counts the refused markers. It outlives a call that times out, so that the next call continues
/// after them.
pub(super) async fn purge(
    database: &dyn Database,
    layout: &Layout,
    below: WriteStamp,
    kept: &AtomicUsize,
) -> Result<(), Failure> {
    loop {
        let page = database.markers(layout, below, kept.load(Relaxed)).await?;
        let keys: Vec<&[u8]> = page.iter().map(Vec::as_slice).collect();
        let mut batches = Vec::from_iter(Some(&keys[..]).filter(|keys| !keys.is_empty()));
        while let Some(batch) = batches.pop() {
            match database.delete(layout, batch, Some(below)).await {
                Ok(deleted) => _ = kept.fetch_add(batch.len().saturating_sub(deleted), Relaxed),
                Err(failure @ (Failure::Setup(_) | Failure::Outage(_))) => return Err(failure),
                Err(_) if batch.len() > 1 => batches.extend(halves(batch)),
                Err(failure) => {
                    if kept.fetch_add(1, Relaxed) == 0 {
                        tracing::warn!(
                            table = layout.table,
                            error = %failure,
                            "cannot remove the rows of deleted keys yet"
                        );
                    }
                }
            }
        }
        if page.len() < PURGE_ROWS_MAX {
            kept.store(0, Relaxed);
            return Ok(());
        }
    }
}

/// Splits a batch in two. The first half comes last, so that a stack yields it first.
fn halves<T>(batch: &[T]) -> [&[T]; 2] {
    let (first, second) = batch.split_at(batch.len() / 2);
    [second, first]
}
