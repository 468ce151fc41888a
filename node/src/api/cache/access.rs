//! Helpers of the handles: local copies of keys, dependencies and expiry times.

use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::TAGS_LIMIT;
use tokio::time::Instant;

use crate::engine::{Access, Engine, Intent, PinGuard, Ttl};
use crate::replica::error::CacheError;
use crate::replica::store::invalidations::Basis;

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

/// Fetches the state that a read of `key` needs from other nodes, and pins it.
pub(super) async fn prepare(engine: &Engine, key: &[u8], intent: Intent) -> Result<PinGuard, CacheError> {
    engine.check_ordinary(key)?;
    let kept = engine.prepare_for([key], intent, engine.level(key, Access::Read)).await?;
    kept.check(key)?;
    Ok(kept)
}

/// Converts the expiry time of a key or a field. The outer `None` means that it does not exist.
pub(super) fn ttl_of(expiry: Option<Option<u64>>) -> Ttl {
    expiry.map_or(Ttl::Missing, |at_ms| at_ms.map_or(Ttl::Persistent, Ttl::At))
}

pub(super) fn expiry_ms(engine: &Engine, ttl: Duration) -> u64 {
    engine.now_ms().saturating_add(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX))
}
