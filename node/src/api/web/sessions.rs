//! A store for [`tower-sessions`](https://docs.rs/tower-sessions) 0.15. Requires the feature `sessions`.
//!
//! The later of two concurrent writes wins, so a save could overwrite a logout at another replica. A logout
//! therefore writes a *marker* before it deletes the session, and a save looks for the marker after it has written.
//! Either the save finds the marker and deletes the session again, or the logout's delete follows the save. If a
//! save is interrupted between its two steps, the marker hides the session from loads.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::try_join;
use ring::digest;
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;
use tower_sessions_core::session::{Id, Record};
use tower_sessions_core::session_store::{CachingSessionStore, Error, Result, SessionStore};

use crate::api::cache::{Cache, SetRequest, TypedCache};
use crate::base::consistency::Consistency;
use crate::engine::{Access, Levels, Ttl};
use crate::replica::error::CacheError;

/// How much longer than its session's lifetime a marker lasts. A save that is in flight ends well within this.
const MARKER_MARGIN: Duration = Duration::from_secs(300);
/// The value of a marker for an id under which the store behind the cache holds another session.
const REPLACED: &[u8] = b"replaced";

/// Keeps sessions in the cache, so that any replica of a service can serve any user. Requires the feature
/// `sessions`.
///
/// Reads and writes use a [quorum](Consistency::Quorum), so a login or a logout holds at once on every node, and
/// survives the loss of one. A full cache may evict a session, which logs its user out. Keys hold a hash of the
/// session's id, so whoever lists them cannot take over a session.
///
/// Only `create` makes a session. `save` does nothing for a session that was deleted, has expired or was evicted,
/// so a slow request cannot undo a logout. In front of another store, use [`in_front_of`](Self::in_front_of).
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = rumour::Node::local().await?;
/// use rumour::sessions::CacheStore;
/// use tower_sessions::SessionManagerLayer;
///
/// let app: axum::Router = axum::Router::new().layer(SessionManagerLayer::new(CacheStore::new(&node.cache())));
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct CacheStore {
    prefix: String,
    /// Both handles take whole keys, and have the store's consistency level.
    sessions: TypedCache<SortedRecord>,
    cache: Cache,
    is_refilling: bool,
}

/// A [`Record`] with its data in a fixed order. A renewal then changes only the end of the stored value, and only that
/// is replicated.
#[derive(Serialize, Deserialize)]
struct SortedRecord {
    id: Id,
    data: BTreeMap<String, serde_json::Value>,
    expiry_date: OffsetDateTime,
}

impl CacheStore {
    /// Creates a store whose keys begin with `session:`.
    #[must_use]
    pub fn new(cache: &Cache) -> Self {
        Self::with_prefix(cache, "session:")
    }

    /// Creates a store whose keys begin with `prefix`, for services that share a cluster but not their sessions.
    #[must_use]
    pub fn with_prefix(cache: &Cache, prefix: impl Into<String>) -> Self {
        let cache = cache.with(Consistency::Quorum);
        Self { prefix: prefix.into(), sessions: cache.typed(""), cache, is_refilling: false }
    }

    /// Uses another consistency level. At [`One`](Consistency::One), sessions also work without a majority, but
    /// another node may briefly show a session as it was before.
    #[must_use]
    pub fn consistency(self, levels: impl Into<Levels>) -> Self {
        let cache = self.cache.with(levels);
        Self { sessions: cache.typed(""), cache, ..self }
    }

    /// Returns a store that keeps sessions in `store`, and caches them here. That store decides whether a slow request
    /// can undo a logout: it must refuse to save a deleted session.
    pub fn in_front_of<S: SessionStore + Clone>(self, store: S) -> impl SessionStore + Clone {
        NewIds(CachingSessionStore::new(self.refilling(), store))
    }

    /// Lets `save` store a session that the cache lacks, as a store that combines this one with another requires.
    #[must_use]
    pub fn refilling(self) -> Self {
        Self { is_refilling: true, ..self }
    }

    fn time_left(&self, record: &Record) -> Option<Duration> {
        let now = OffsetDateTime::UNIX_EPOCH + Duration::from_millis(self.cache.engine().date_ms());
        Duration::try_from(record.expiry_date - now).ok().filter(|left| left.as_millis() > 0)
    }

    fn key(&self, id: &Id) -> String {
        let hash = digest::digest(&digest::SHA256, &id.0.to_le_bytes());
        format!("{}{}", self.prefix, hex::encode(&hash.as_ref()[..16]))
    }

    fn marker_key(&self, id: &Id) -> String {
        format!("{}:ended", self.key(id))
    }

    fn write(&self, record: &Record, ttl: Duration) -> Result<SetRequest<'_>> {
        let anonymous = SortedRecord {
            id: Id(0),
            data: BTreeMap::from_iter(record.data.clone()),
            expiry_date: record.expiry_date,
        };
        Ok(self.sessions.set(self.key(&record.id), &anonymous).map_err(failure)?.ttl(ttl))
    }

    async fn remove(&self, id: &Id) -> Result<()> {
        self.cache.delete(self.key(id)).await.map(drop).map_err(failure)
    }

    async fn marker(&self, id: &Id) -> Result<Option<Bytes>> {
        self.cache.cached(self.marker_key(id).as_bytes()).await.map_err(failure)
    }

    /// Hides an ended id for as long as the store behind the cache keeps the record that it has just created under it.
    async fn hide(&self, id: &Id, ttl: Duration) -> Result<()> {
        // A conditional write is evicted last.
        let write = || self.cache.set(self.marker_key(id), REPLACED).ttl(ttl + MARKER_MARGIN);
        if !write().if_present().await.map_err(failure)? {
            write().await.map_err(failure)?;
        }
        Ok(())
    }

    /// Writes a marker that outlasts what a concurrent save stores: that save grants the session's lifetime anew.
    async fn write_marker(&self, id: &Id) -> std::result::Result<(), CacheError> {
        let engine = self.cache.engine();
        let key = self.key(id);
        let key = key.as_bytes();
        let _kept = engine.prepare([key], Access::Read, engine.level(key, Access::Read)).await?;
        let lifetime_ms =
            engine.inspect(key, |view| match view.map(|view| (view.ttl(), view.changed_ms())) {
                Some((Ttl::At(ends_at_ms), saved_ms)) => ends_at_ms.saturating_sub(saved_ms),
                _ => 0,
            });
        let ttl = Duration::from_millis(lifetime_ms) + MARKER_MARGIN;
        let marker = self.cache.set(self.marker_key(id), "").ttl(ttl);
        // A repeated logout finds no session, and must not shorten the marker of the first.
        if lifetime_ms == 0 { marker.if_absent() } else { marker }.await.map(drop)
    }
}

#[async_trait]
impl SessionStore for CacheStore {
    async fn create(&self, record: &mut Record) -> Result<()> {
        let Some(ttl) = self.time_left(record) else { return Ok(()) };
        // A session that is flushed and then filled again arrives here with the id that was just deleted.
        if self.marker(&record.id).await?.is_some() {
            if self.is_refilling {
                self.hide(&record.id, ttl).await?;
            }
            record.id = Id::default();
        }
        // No other node draws the same random id at this moment, so a login need not wait for a primary.
        while self.cache.cached(self.key(&record.id).as_bytes()).await.map_err(failure)?.is_some() {
            record.id = Id::default();
        }
        self.write(record, ttl)?.await.map(drop).map_err(failure)
    }

    async fn save(&self, record: &Record) -> Result<()> {
        let Some(ttl) = self.time_left(record) else { return self.delete(&record.id).await };
        let write = self.write(record, ttl)?;
        let is_written = if self.is_refilling { write } else { write.if_present() }.await.map_err(failure)?;
        if is_written && self.marker(&record.id).await?.is_some() {
            self.remove(&record.id).await?;
        }
        Ok(())
    }

    async fn load(&self, id: &Id) -> Result<Option<Record>> {
        let record = async { self.sessions.get(self.key(id)).await.map_err(failure) };
        match try_join(record, self.marker(id)).await? {
            // A miss would make the caller ask the store behind the cache.
            (_, Some(marker)) if marker == REPLACED => Ok(Some(Record {
                id: *id,
                data: Default::default(),
                expiry_date: OffsetDateTime::UNIX_EPOCH,
            })),
            // A save has overwritten the logout, and may have been interrupted.
            (Some(_), Some(_)) => self.remove(id).await.map(|()| None),
            (record, _) => Ok(record.map(|record| Record {
                id: *id,
                data: record.data.into_iter().collect(),
                expiry_date: record.expiry_date,
            })),
        }
    }

    async fn delete(&self, id: &Id) -> Result<()> {
        let marked = self.write_marker(id).await;
        self.remove(id).await?;
        match marked {
            // A full cache that does not evict refuses saves too, and must not refuse a logout.
            Ok(()) | Err(CacheError::OutOfMemory) => Ok(()),
            Err(error) => Err(failure(error)),
        }
    }
}

/// Gives each new session an id of its own before any store sees it. A flushed session would keep its old one.
#[derive(Debug, Clone)]
struct NewIds<S>(S);

#[async_trait]
impl<S: SessionStore> SessionStore for NewIds<S> {
    async fn create(&self, record: &mut Record) -> Result<()> {
        record.id = Id::default();
        self.0.create(record).await
    }

    async fn save(&self, record: &Record) -> Result<()> {
        self.0.save(record).await
    }

    async fn load(&self, id: &Id) -> Result<Option<Record>> {
        self.0.load(id).await
    }

    async fn delete(&self, id: &Id) -> Result<()> {
        self.0.delete(id).await
    }
}

impl fmt::Debug for CacheStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CacheStore").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

fn failure(error: CacheError) -> Error {
    match error {
        CacheError::Unencodable { problem } => Error::Encode(problem),
        error => Error::Backend(error.to_string()),
    }
}
