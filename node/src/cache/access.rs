//! The steps that all handles share: fetch what a read or write needs, run it, and wait for the owners.

use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::{Kind, TAGS_LIMIT, ValueType};
use tokio::time::Instant;

use crate::engine::{Access, Edit, Editor, Engine, Intent, PinGuard, View, Writer};
use crate::error::CacheError;
use crate::store::invalidations::Basis;

/// Returns the dependencies of the value of `key`, with these tags and parent keys. For a loaded value, `loaded_since` is
/// when the load started.
pub(super) async fn basis(
    engine: &Engine,
    key: &[u8],
    tags: Vec<u64>,
    parents: &[Bytes],
    loaded_since: Option<Instant>,
) -> Result<Basis, CacheError> {
    let keys = || parents.iter().map(|key| &key[..]);
    let _kept = match keys().map(|key| engine.level(key, Access::Read)).max() {
        // Do not fetch parents beyond the limit: `engine.basis` rejects the request below.
        Some(level) if parents.len() <= TAGS_LIMIT => {
            let kept = engine.prepare(keys(), Access::Read, level).await?;
            keys().try_for_each(|key| kept.check(key))?;
            Some(kept)
        }
        _ => None,
    };
    engine.basis(key, tags, keys(), loaded_since)
}

/// Calls `read` with the key's visible value, or returns `None` if the key does not exist.
///
/// Fails if the node is joining or has stopped, or if the key holds another type.
pub(super) async fn read<R>(
    engine: &Engine,
    key: &[u8],
    wanted: impl Into<ValueType>,
    read: impl FnOnce(View<'_>) -> R,
) -> Result<Option<R>, CacheError> {
    let wanted = wanted.into();
    let _span = engine.span(key, Access::Read);
    engine.check_serving()?;
    let _kept = prepare(engine, key, Intent::ReadCollection).await?;
    engine.read(key, |view| {
        engine.count_lookup(key, view.is_some());
        match view {
            None => Ok(None),
            Some(view) if view.value_type() == wanted => Ok(Some(read(view))),
            Some(_) => Err(CacheError::wrong_type(wanted)),
        }
    })
}

/// Like `write`, but first checks that there is memory for the key to grow.
pub(super) async fn grow<R>(
    engine: &Engine,
    key: &[u8],
    wanted: Kind,
    change: impl FnOnce(&mut Writer<'_>) -> Result<R, CacheError>,
) -> Result<R, CacheError> {
    await_room(engine).await?;
    write(engine, key, wanted, change).await
}

/// Like `edit`, but first checks that there is memory for the key to grow.
pub(super) async fn edit_growing<R>(
    engine: &Engine,
    key: &[u8],
    scope: Edit,
    change: impl FnMut(&mut Editor<'_, '_>) -> Result<R, CacheError>,
) -> Result<R, CacheError> {
    await_room(engine).await?;
    edit(engine, key, scope, change).await
}

/// Applies [`Engine::edit`] without checking the memory limit.
pub(super) async fn edit<R>(
    engine: &Engine,
    key: &[u8],
    scope: Edit,
    mut edit: impl FnMut(&mut Editor<'_, '_>) -> Result<R, CacheError>,
) -> Result<R, CacheError> {
    change(engine, key, Access::Write, |engine| engine.edit(key, scope, &mut edit)?).await
}

pub(super) async fn await_room(engine: &Engine) -> Result<(), CacheError> {
    if let Some(backlog) = engine.write_backlog() {
        backlog.await;
    }
    engine.check_memory()
}

/// Applies `write` to a key that is absent or of type `wanted`, without checking the memory limit.
pub(super) async fn write<R>(
    engine: &Engine,
    key: &[u8],
    wanted: Kind,
    write: impl FnOnce(&mut Writer<'_>) -> Result<R, CacheError>,
) -> Result<R, CacheError> {
    let mut write = Some(write);
    let write = |engine: &Engine| {
        engine.write(key, |key| {
            key.expect(wanted)?;
            // `change` repeats only an attempt that failed with this error.
            write.take().ok_or(CacheError::Evicted)?(key)
        })?
    };
    change(engine, key, Access::Write, write).await
}

/// Fetches the state that a read of `key` needs from other nodes, and pins it.
pub(super) async fn prepare(engine: &Engine, key: &[u8], intent: Intent) -> Result<PinGuard, CacheError> {
    engine.check_ordinary(key)?;
    let kept = engine.prepare_for([key], intent, engine.level(key, Access::Read)).await?;
    kept.check(key)?;
    Ok(kept)
}

/// Fetches the state that the write needs from other nodes, applies `change`, and waits for as many owners to
/// acknowledge it as the consistency level requires.
pub(super) async fn change<R>(
    engine: &Engine,
    key: &[u8],
    access: Access,
    mut change: impl FnMut(&Engine) -> Result<R, CacheError>,
) -> Result<R, CacheError> {
    let _span = engine.span(key, Access::Write);
    // Use a separate handle, so that `confirm` does not wait for other tasks' writes through `engine`.
    let mut own = engine.at(engine.levels());
    let level = own.level(key, Access::Write);
    let (outcome, _kept) = own.prepare_and_change(&[key], access, level, || change(&own)).await?;
    own.confirm().await?;
    Ok(outcome)
}

/// Like `change`, for a change of the expiry of a key or of its hash `fields`, which returns whether it had an effect.
/// If they are absent here, it asks the owners and tries again.
pub(super) async fn change_expiry(
    engine: &Engine,
    key: &[u8],
    fields: &[&[u8]],
    mut change: impl FnMut(&Engine) -> Result<bool, CacheError>,
) -> Result<bool, CacheError> {
    let _span = engine.span(key, Access::Write);
    let mut own = engine.at(engine.levels());
    let level = own.level(key, Access::Write);
    let (mut has_effect, _kept) =
        own.prepare_and_change(&[key], Access::Write, level, || change(&own)).await?;
    if !has_effect && let Some(unseen) = own.unseen(key, fields) {
        own.ask_owners(&[unseen], None).await;
        has_effect = own.unseen(key, fields).is_none() && change(&own)?;
    }
    own.confirm().await?;
    Ok(has_effect)
}

pub(super) fn expiry_ms(engine: &Engine, ttl: Duration) -> u64 {
    engine.now_ms().saturating_add(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX))
}
