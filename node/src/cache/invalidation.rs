//! Invalidating many keys at once.

use std::future::{Future, IntoFuture};
use std::pin::Pin;

use bytes::Bytes;

use super::Cache;
use crate::engine::{Engine, beginning, matching, tagged};
use crate::error::CacheError;
use crate::invalidations::Scope;

/// An invalidation that [`Cache::invalidate_tag`] and its like have prepared. Await it: nothing is invalidated before.
#[must_use = "nothing is invalidated until it is awaited"]
pub struct InvalidateRequest<'a> {
    engine: &'a Engine,
    scope: Result<Scope, CacheError>,
    soft: bool,
}

impl Cache {
    /// Invalidates all values that have a tag: [`SetRequest::tags`](crate::cache::SetRequest::tags) gives them some. It takes as long for ten million values as for ten.
    ///
    /// What was written before shows no more, at this node from now on and at others as soon as they hear of it, also at those that are cut off at the
    /// moment. What is written afterwards stays, with the same tag or without. Like a write it waits for as many owners as
    /// [`with`](Self::with) says: after a quorum has confirmed it, no read with a quorum shows what it hides.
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
    /// Awaiting it fails with [`CacheError::InvalidTags`]. After [`CacheError::Unconfirmed`] it may take effect all the same.
    pub fn invalidate_tag(&self, tag: impl AsRef<[u8]>) -> InvalidateRequest<'_> {
        self.invalidate(tagged(tag.as_ref()))
    }

    /// Invalidates all keys that begin like this, whatever they hold; see [`invalidate_tag`](Self::invalidate_tag).
    ///
    /// # Errors
    /// The same, and [`CacheError::NotInvalidated`] if the prefix is empty, or if so many are being invalidated that not all members have heard of them yet.
    pub fn invalidate_prefix(&self, prefix: impl Into<Bytes>) -> InvalidateRequest<'_> {
        self.invalidate(beginning(prefix.into()))
    }

    /// Invalidates all keys that match a pattern, as `KEYS` of Redis has them: `user:*:feed`. At most 16 are taken at a time, so prefer
    /// [`invalidate_prefix`](Self::invalidate_prefix) where it does; see [`invalidate_tag`](Self::invalidate_tag).
    ///
    /// # Errors
    /// The same, and [`CacheError::NotInvalidated`] if the pattern is of wildcards alone.
    pub fn invalidate_pattern(&self, pattern: impl Into<Bytes>) -> InvalidateRequest<'_> {
        self.invalidate(matching(pattern.into()))
    }

    fn invalidate(&self, scope: Result<Scope, CacheError>) -> InvalidateRequest<'_> {
        InvalidateRequest { engine: &self.engine, scope, soft: false }
    }
}

impl InvalidateRequest<'_> {
    /// Leaves the values to those who [load](Cache::get_with) new ones in their place, as long as the [namespace](crate::NamespaceSettings::stale_for) says: one
    /// reader loads, and the others do not wait for it. For all else they are gone.
    pub fn soft(mut self) -> Self {
        self.soft = true;
        self
    }
}

impl<'a> IntoFuture for InvalidateRequest<'a> {
    type Output = Result<(), CacheError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.engine.invalidate(self.scope?, self.soft).await })
    }
}
