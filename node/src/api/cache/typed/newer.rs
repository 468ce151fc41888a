//! What a release does about a value of a later schema version.
//!
//! If it replaced the value at once, two releases would keep replacing each other's values during a rollout. So it
//! caches its own value under a *side key*. That key names the write of the newer value, so whatever replaces or
//! removes that value also makes the side key unreachable. After a grace period the newer value is replaced, because
//! its release may have been rolled back.

use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::Entry;

use super::TypedCache;
use crate::api::cache::access::prepare;
use crate::api::codec::envelope;
use crate::engine::{Intent, KEY_BYTES_LIMIT};
use crate::replica::error::CacheError;
use crate::replica::namespace::Counted;

/// How long a newer value stays after it was written, and the longest lifetime of a side key.
pub(super) const GRACE: Duration = Duration::from_secs(300);

/// How to treat a newer value.
pub(super) enum Newer {
    /// Use this side key.
    Beside(Bytes),
    Replace,
    /// Leave the cache as it is.
    Bypass,
}

impl<T, C, K> TypedCache<T, C, K> {
    /// Decides about a key in which a newer value was just found.
    pub(super) async fn judge_newer(&self, key: &[u8]) -> Result<Newer, CacheError> {
        let engine = &self.cache.engine;
        // The source holds the same value, and must see neither a side key nor a delete.
        if engine.needs_source(key, false) {
            return Ok(Newer::Bypass);
        }
        let _kept = prepare(engine, key, Intent::Read).await?;
        let Some(stamp) = engine.read(key, |view| view.map(|view| view.stamp())) else {
            return Ok(Newer::Bypass);
        };

        let age = Duration::from_millis(engine.now_ms().saturating_sub(stamp.time.millis()));
        let suffix = format!("#v{}@{:016x}", self.options.version, Entry::version_written(stamp));
        if age >= GRACE || key.len() + suffix.len() > KEY_BYTES_LIMIT {
            return Ok(Newer::Replace);
        }
        Ok(Newer::Beside([key, suffix.as_bytes()].concat().into()))
    }

    /// Returns what a read should decode: the `stored` value of a key, or that of its side key if it is newer.
    pub(super) async fn own_version(
        &self,
        key: &[u8],
        stored: Option<Bytes>,
    ) -> Result<Option<Bytes>, CacheError> {
        if !stored.as_ref().is_some_and(|stored| envelope::is_too_new(stored, self.options.version)) {
            return Ok(stored);
        }
        self.cache.engine.count(key, Counted::TooNew);
        // The box keeps this rare path out of the future of every read.
        Box::pin(async {
            match self.judge_newer(key).await? {
                Newer::Beside(side_key) => self.cache.cached(&side_key).await,
                Newer::Replace | Newer::Bypass => Ok(None),
            }
        })
        .await
    }
}
