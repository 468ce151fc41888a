//! Invalidating many keys at once.

use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;

use bytes::Bytes;

use super::Cache;
use crate::engine::{Engine, beginning, matching, tagged};
use crate::replica::error::CacheError;
use crate::replica::store::invalidations::Scope;

/// An invalidation created by [`Cache::invalidate_tag`] or a related method. Nothing is invalidated until it
/// is awaited.
#[must_use = "nothing is invalidated until it is awaited"]
pub struct InvalidateRequest<'a> {
    engine: &'a Engine,
    scope: Result<Scope, CacheError>,
    soft: bool,
}

impl Cache {
    /// Invalidates all values with a tag, as set by [`SetRequest::tags`](crate::cache::SetRequest::tags). The
    /// time that it takes does not depend on the number of values.
    ///
    /// Values written earlier are hidden immediately on this node, and on other nodes as soon as the
    /// invalidation reaches them, including nodes that are currently partitioned. Values written later are
    /// unaffected, even with the same tag. Like a write, it waits for the number of owners set by
    /// [`with`](Self::with). Once a quorum has acknowledged it, no quorum read returns an invalidated value.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = rumour::Node::builder()
    /// #     .name("doc").cluster_key(rumour::ClusterKey::generate()?).listen("127.0.0.1:0").start().await?;
    /// # let cache = node.cache();
    /// cache.set("page:/ada", "<h1>Ada</h1>").tags(["user:42"]).await?;
    /// cache.set("feed:7", "ada, bob").tags(["user:42", "user:43"]).await?;
    /// cache.invalidate_tag("user:42").await?;
    /// assert_eq!(cache.get_many(["page:/ada", "feed:7"]).await?, [None, None]);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Awaiting the request fails with [`CacheError::InvalidTags`] if the tag is invalid. After
    /// [`CacheError::Unconfirmed`] it may still take effect.
    pub fn invalidate_tag(&self, tag: impl AsRef<[u8]>) -> InvalidateRequest<'_> {
        self.invalidate(tagged(tag.as_ref()))
    }

    /// Invalidates all keys of any type that start with `prefix`; see
    /// [`invalidate_tag`](Self::invalidate_tag).
    ///
    /// # Errors
    /// As for `invalidate_tag`, and [`CacheError::NotInvalidated`] if the prefix is empty or too many prefix
    /// invalidations have not yet reached all members.
    pub fn invalidate_prefix(&self, prefix: impl Into<Bytes>) -> InvalidateRequest<'_> {
        self.invalidate(beginning(prefix.into()))
    }

    /// Invalidates all keys that match a Redis `KEYS` pattern, such as `user:*:feed`. At most 16 patterns can
    /// be active at a time, so prefer [`invalidate_prefix`](Self::invalidate_prefix) where possible. See also
    /// [`invalidate_tag`](Self::invalidate_tag).
    ///
    /// # Errors
    /// As for `invalidate_prefix`, and [`CacheError::NotInvalidated`] if the pattern consists only of
    /// wildcards.
    pub fn invalidate_pattern(&self, pattern: impl Into<Bytes>) -> InvalidateRequest<'_> {
        self.invalidate(matching(pattern.into()))
    }

    fn invalidate(&self, scope: Result<Scope, CacheError>) -> InvalidateRequest<'_> {
        InvalidateRequest { engine: &self.engine, scope, soft: false }
    }
}

impl InvalidateRequest<'_> {
    /// Makes the invalidation soft: callers that [load](Cache::get_with) a replacement may still receive the
    /// old values for as long as the [namespace](crate::NamespaceSettings::stale_for) allows. One reader
    /// loads, and the others do not wait for it. All other operations treat the values as deleted.
    pub fn soft(mut self) -> Self {
        self.soft = true;
        self
    }
}

impl fmt::Debug for InvalidateRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InvalidateRequest").field("soft", &self.soft).finish_non_exhaustive()
    }
}

impl<'a> IntoFuture for InvalidateRequest<'a> {
    type Output = Result<(), CacheError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.engine.invalidate(self.scope?, self.soft).await })
    }
}
