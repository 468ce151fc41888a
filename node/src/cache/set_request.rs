//! [`SetRequest`]: the options of a write of one value, and its execution.

use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;

use super::access::{basis, change, expiry_ms};
use crate::base::consistency::Consistency;
use crate::engine::{Access, Condition, Engine, Levels, SetExpiry, SetOptions, tags_of};
use crate::error::CacheError;

/// A write prepared by [`Cache::set`](super::Cache::set). Add options, then await it. Nothing is written until it is awaited.
///
/// The result is `true` if the value was written, and `false` if [`if_absent`](Self::if_absent) or [`if_present`](Self::if_present) prevented it.
#[must_use = "nothing is written until it is awaited"]
pub struct SetRequest<'a> {
    engine: &'a Engine,
    key: Bytes,
    value: Bytes,
    ttl: Option<Duration>,
    condition: Condition,
    level: Option<Consistency>,
    tags: Result<Vec<u64>, CacheError>,
    parents: Vec<Bytes>,
}

impl<'a> SetRequest<'a> {
    pub(super) fn new(engine: &'a Engine, key: Bytes, value: Bytes) -> Self {
        let condition = Condition::Always;
        let tags = Ok(Vec::new());
        let parents = Vec::new();
        Self { engine, key, value, ttl: None, condition, level: None, tags, parents }
    }

    /// Makes the value expire after `ttl`, counted in whole milliseconds from when the request is awaited.
    /// Defaults to the time-to-live of the key's namespace, or no expiry if the namespace has none.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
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

    /// Sets how many owners have to hold the value before the write succeeds, for this write only. See [`Cache::with`](super::Cache::with).
    pub fn consistency(mut self, level: Consistency) -> Self {
        self.level = Some(level);
        self
    }

    /// Writes only if the key does not exist. This is not a lock: two nodes that write concurrently may both
    /// find the key absent and both return `true`. The later write wins.
    pub fn if_absent(mut self) -> Self {
        self.condition = Condition::IfAbsent;
        self
    }

    /// Writes only if the key exists, whatever its type. Another node may delete it concurrently.
    pub fn if_present(mut self) -> Self {
        self.condition = Condition::IfPresent;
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
        let ends_at_ms = self.ttl.map(|ttl| expiry_ms(self.engine, ttl));
        let expiry = ends_at_ms.map_or(SetExpiry::Clear, SetExpiry::At);
        let options = SetOptions { expiry, condition: self.condition };
        Box::pin(async move {
            if let Some(backlog) = self.engine.write_backlog() {
                backlog.await;
            }
            let levels = self.engine.levels();
            let _span = self.engine.span(&self.key, Access::Write);
            let mut engine =
                self.engine.at(Levels { write: self.level.or(levels.write), ..levels }).traced(None);
            let key = self.key.clone();
            let basis = basis(self.engine, &key, self.tags?, &self.parents, None).await?;
            let is_tagged = !basis.tags.is_empty();
            let is_blind = options.condition == Condition::Always;
            if is_blind && !is_tagged && engine.goes_to_source(&key) {
                return engine
                    .write_to_sources(vec![(key, Some(self.value))], ends_at_ms)
                    .await
                    .map(|_| true);
            }
            let set =
                |engine: &Engine, value: Bytes| engine.set_with_dependencies(&key, value, options, &basis);
            if is_blind && engine.level(&key, Access::Write) == Consistency::One {
                // An unconditional write at `One` does not depend on the current value, so skip the fetch.
                return set(&engine, self.value);
            }
            if is_blind && !is_tagged && engine.goes_unread(&key) {
                let written = set(&engine, self.value)?;
                engine.confirm().await?;
                return Ok(written);
            }
            // An owner would treat a key that it has evicted as absent, so the key must be fetched first.
            let is_local = options.condition != Condition::IfPresent && !engine.lacks(&key, Access::Read);
            let access = if is_blind || is_local { Access::Read } else { Access::Write };
            change(&engine, &key, access, |engine| set(engine, self.value.clone())).await
        })
    }
}
