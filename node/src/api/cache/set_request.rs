//! [`SetRequest`]: the options of a write of one value, and its execution.

use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;

use super::Cache;
use super::access::{basis, expiry_ms};
use super::call::{SetValue, Update};
use crate::base::consistency::Consistency;
use crate::engine::{Access, Levels, tags_of};
use crate::replica::error::CacheError;

/// A write prepared by [`Cache::set`]. Add options, then await it. Nothing is written until it is awaited.
///
/// The result is `true` if the value was written, and `false` if [`if_absent`](Self::if_absent) or [`if_present`](Self::if_present) prevented it.
#[must_use = "nothing is written until it is awaited"]
pub struct SetRequest<'a> {
    cache: &'a Cache,
    key: Bytes,
    value: Bytes,
    ttl: Option<Duration>,
    jitter: Duration,
    if_exists: Option<bool>,
    level: Option<Consistency>,
    tags: Result<Vec<u64>, CacheError>,
    parents: Vec<Bytes>,
}

impl<'a> SetRequest<'a> {
    pub(super) fn new(cache: &'a Cache, key: Bytes, value: Bytes) -> Self {
        let tags = Ok(Vec::new());
        let parents = Vec::new();
        Self {
            cache,
            key,
            value,
            ttl: None,
            jitter: Duration::ZERO,
            if_exists: None,
            level: None,
            tags,
            parents,
        }
    }

    /// Makes the value expire after `ttl`, counted in whole milliseconds from when the request is awaited.
    /// Defaults to the time-to-live of the key's namespace, or no expiry if the namespace has none.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Adds a random time of up to `max` to the value's time-to-live, or to its namespace's, so that values that are
    /// written together do not expire together. It has no effect on a value without an expiry or with a sliding one.
    pub fn jitter(mut self, max: Duration) -> Self {
        self.jitter = max;
        self
    }

    /// Attaches up to 16 tags, by which the value can be [invalidated](super::Cache::invalidate_tag) together with
    /// other values. The tags last until the key is set again.
    ///
    /// Awaiting the request fails with [`CacheError::InvalidTags`] if there are too many tags, or a tag is
    /// empty or exceeds the key size limit.
    pub fn tags<T: AsRef<[u8]>>(mut self, tags: impl IntoIterator<Item = T>) -> Self {
        self.tags = tags_of(tags);
        self
    }

    /// Declares up to 16 keys that the value depends on. The value is invalidated when any of them changes,
    /// is deleted or expires. Their namespaces must [allow](crate::NamespaceSettings::cascade) this.
    ///
    /// The value also depends on the keys that those values were made from. If that makes more than 16 keys in
    /// all, it expires after 5 s instead of following the rest.
    ///
    /// The dependency is on this node's versions of the keys when the request is awaited. If a key may change
    /// between your read and that moment, use [`get_with`](super::Cache::get_with), which detects this. Versions of
    /// plain values are always distinguished, but concurrent changes to a counter or collection on two nodes
    /// may be mistaken for a single change.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use rumour::NamespaceSettings;
    ///
    /// let users = NamespaceSettings::new("users", "user:").cascade();
    /// # let key = rumour::ClusterKey::generate()?;
    /// # let node = rumour::Node::builder().name("doc").cluster_key(key).listen("127.0.0.1:0").namespace(users).start().await?;
    /// let cache = node.cache();
    /// cache.set("user:42", "ada").await?;
    /// cache.set("page:/ada", "<h1>ada</h1>").made_from(["user:42"]).await?;
    /// cache.set("user:42", "Ada").await?;
    /// assert_eq!(cache.get("page:/ada").await?, None);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Awaiting the request fails with [`CacheError::NotCascading`] if a namespace does not allow
    /// dependencies, or with [`CacheError::InvalidTags`] if there are too many keys, or if the value would depend on its own key.
    pub fn made_from<K: Into<Bytes>>(mut self, keys: impl IntoIterator<Item = K>) -> Self {
        self.parents = keys.into_iter().map(Into::into).collect();
        self
    }

    /// Sets how many owners have to hold the value before the write succeeds, for this write only. See [`Cache::with`].
    pub fn consistency(mut self, level: Consistency) -> Self {
        self.level = Some(level);
        self
    }

    /// Writes only if the key does not exist. The key's primary decides that, so a race has one winner while all nodes
    /// are connected. Both sides of a partition can still succeed.
    ///
    /// The write fails with [`CacheError::NoPrimary`] after 10 to 20 s without a primary.
    pub fn if_absent(mut self) -> Self {
        self.if_exists = Some(false);
        self
    }

    /// Writes only if the key exists, whatever its type. The primary decides that, as for [`if_absent`](Self::if_absent).
    pub fn if_present(mut self) -> Self {
        self.if_exists = Some(true);
        self
    }
}

impl fmt::Debug for SetRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SetRequest").field("key", &self.key).field("ttl", &self.ttl).finish_non_exhaustive()
    }
}

impl<'a> IntoFuture for SetRequest<'a> {
    type Output = Result<bool, CacheError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        let ends_at_ms = self.ttl.map(|ttl| expiry_ms(&self.cache.engine, ttl));
        Box::pin(async move {
            let levels = self.cache.engine.levels();
            let at_level = self.level.map(|level| self.cache.with(Levels { write: Some(level), ..levels }));
            let cache = at_level.as_ref().unwrap_or(self.cache);
            let engine = &cache.engine;
            let basis = basis(&self.cache.engine, &self.key, self.tags?, &self.parents, None).await?;
            if self.if_exists.is_none() && basis.tags.is_empty() && engine.goes_to_source(&self.key) {
                if let Some(backlog) = engine.write_backlog() {
                    backlog.await;
                }
                let _span = engine.span(&self.key, Access::Write);
                let own = engine.at(engine.levels()).traced(None);
                own.write_to_sources(vec![(self.key, Some(self.value))], ends_at_ms, self.jitter).await?;
                return Ok(true);
            }
            cache.engine.limits().check_value(self.value.len())?;
            let ends_at_ms = engine.jittered_end(&self.key, ends_at_ms, self.jitter);
            let set = SetValue { value: self.value, ends_at_ms, if_exists: self.if_exists, basis };
            cache.update(&self.key, Update::Set(set)).await
        })
    }
}
