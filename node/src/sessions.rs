//! A store for [`tower-sessions`](https://docs.rs/tower-sessions) 0.15. Requires the feature `sessions`.

use std::fmt;
use std::time::Duration;

use async_trait::async_trait;
use ring::digest;
use time::OffsetDateTime;
use tower_sessions_core::session::{Id, Record};
use tower_sessions_core::session_store::{Error, Result, SessionStore};

use crate::base::consistency::Consistency;
use crate::cache::{Cache, TypedCache};
use crate::engine::Levels;
use crate::error::CacheError;

/// Keeps sessions in the cache, so that any replica of a service can serve any user. Requires the feature
/// `sessions`.
///
/// Reads and writes use a [quorum](Consistency::Quorum), so a login or a logout holds at once on every node, and
/// survives the loss of one. A full cache may evict a session, which logs its user out. Keys hold a hash of the
/// session's id, so whoever lists them cannot take over a session.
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
    sessions: TypedCache<Record>,
    cache: Cache,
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
        Self { sessions: cache.typed(prefix.into()).with(Consistency::Quorum), cache: cache.clone() }
    }

    /// Uses another consistency level. At [`One`](Consistency::One), sessions also work without a majority, but
    /// another node may briefly show a session as it was before.
    #[must_use]
    pub fn consistency(self, levels: impl Into<Levels>) -> Self {
        Self { sessions: self.sessions.with(levels), ..self }
    }

    fn time_left(&self, record: &Record) -> Option<Duration> {
        let now = OffsetDateTime::UNIX_EPOCH + Duration::from_millis(self.cache.engine().now_ms());
        Duration::try_from(record.expiry_date - now).ok().filter(|left| left.as_millis() > 0)
    }

    /// Returns whether the record was written.
    async fn write(&self, record: &Record, ttl: Duration, is_new: bool) -> Result<bool> {
        let anonymous = Record { id: Id(0), ..record.clone() };
        let request = self.sessions.set(key_of(&record.id), &anonymous).map_err(failure)?.ttl(ttl);
        if is_new { request.if_absent() } else { request }.await.map_err(failure)
    }
}

#[async_trait]
impl SessionStore for CacheStore {
    async fn create(&self, record: &mut Record) -> Result<()> {
        let Some(ttl) = self.time_left(record) else { return Ok(()) };
        while !self.write(record, ttl, true).await? {
            record.id = Id::default();
        }
        Ok(())
    }

    async fn save(&self, record: &Record) -> Result<()> {
        match self.time_left(record) {
            Some(ttl) => self.write(record, ttl, false).await.map(drop),
            None => self.delete(&record.id).await,
        }
    }

    async fn load(&self, id: &Id) -> Result<Option<Record>> {
        let record = self.sessions.get(key_of(id)).await.map_err(failure)?;
        Ok(record.map(|record| Record { id: *id, ..record }))
    }

    async fn delete(&self, id: &Id) -> Result<()> {
        self.sessions.remove(key_of(id)).await.map(drop).map_err(failure)
    }
}

impl fmt::Debug for CacheStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CacheStore").finish_non_exhaustive()
    }
}

fn key_of(id: &Id) -> String {
    hex::encode(&digest::digest(&digest::SHA256, &id.0.to_le_bytes()).as_ref()[..16])
}

fn failure(error: CacheError) -> Error {
    match error {
        CacheError::Unencodable { problem } => Error::Encode(problem),
        error => Error::Backend(error.to_string()),
    }
}
