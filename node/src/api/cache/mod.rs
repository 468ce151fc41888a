//! The API for Rust services: [`Cache`], its handles and its request builders.
//!
//! Each collection type documents its behaviour under concurrent use.

mod access;
mod batch;
mod call;
mod changes;
mod counter;
mod crdt;
mod finish_if_dropped;
#[cfg(doctest)]
mod future_depth;
mod hyperloglog;
mod invalidation;
mod key;
mod key_stream;
mod list;
mod load_many;
mod load_steps;
mod loading;
pub(crate) mod locks;
mod map;
mod namespace;
mod pubsub;
pub(crate) mod rate_limiter;
mod refresh;
pub(crate) mod register;
mod set;
mod set_request;
mod sorted_set;
mod typed;
mod values;
mod versioned;
mod warm;

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;

use crate::base::traces::TraceParent;
use crate::engine::{Access, Engine, Intent, Levels, Ttl};
use crate::replica::error::CacheError;
pub use crate::replica::tracking::Cause;
use access::{prepare, ttl_of};
pub use batch::SetManyRequest;
use call::{Call, Query, Update};
pub(crate) use call::{execute_forwarded, execute_routed};
pub use changes::{Change, Changes, Notice};
pub use counter::Counter;
pub use crdt::Crdt;
pub use hyperloglog::HyperLogLog;
pub use invalidation::InvalidateRequest;
pub use key::CacheKey;
pub use key_stream::KeyStream;
pub use list::List;
pub use loading::Loaded;
pub use map::Map;
pub use namespace::CacheNamespace;
pub use pubsub::{Message, Subscription, SubscriptionError};
pub use set::SetOf;
pub use set_request::SetRequest;
pub use sorted_set::SortedSet;
pub use typed::{ByteKeys, Computed, Op, TypedCache, TypedKey};
pub use values::Values;
pub use warm::{WarmRequest, Warmed};

/// A handle for reading and writing the cluster's keys, returned by [`Node::cache`](crate::Node::cache).
///
/// A clone is cheap and uses the same cache, so each task may have its own.
///
/// | task | common calls | further calls |
/// | --- | --- | --- |
/// | read and write | [`get`](Self::get), [`set`](Self::set), [`delete`](Self::delete) | [`get_many`](Self::get_many), [`set_many`](Self::set_many), [`delete_many`](Self::delete_many), [`get_versioned`](Self::get_versioned), [`keys`](Self::keys), [`flush`](Self::flush) |
/// | load what is missing | [`get_with`](Self::get_with) | [`get_or_compute`](Self::get_or_compute), [`try_get_with`](Self::try_get_with), [`get_or_refresh`](Self::get_or_refresh), [`get_many_with`](Self::get_many_with) |
/// | store your own types | [`typed`](Self::typed) | [`crdt`](Self::crdt) |
/// | expire and invalidate | [`expire`](Self::expire), [`invalidate_tag`](Self::invalidate_tag) | [`persist`](Self::persist), [`ttl`](Self::ttl), [`changes`](Self::changes) |
/// | count and collect | [`counter`](Self::counter) | [`map`](Self::map), [`set_of`](Self::set_of), [`sorted_set`](Self::sorted_set), [`list`](Self::list), [`hyperloglog`](Self::hyperloglog), [`values`](Self::values) |
/// | coordinate | [`lock`](Self::lock) | [`elect`](Self::elect), [`register`](Self::register), [`publish`](Self::publish), [`subscribe`](Self::subscribe) |
/// | choose the guarantees | [`with`](Self::with) | [`routed`](Self::routed), [`load_when_unavailable`](Self::load_when_unavailable) |
///
/// A key has at most [`KEY_BYTES_LIMIT`](crate::values::KEY_BYTES_LIMIT) bytes (64 KiB) and a value at most
/// [`max_value_size`](crate::NodeBuilder::max_value_size) (8 MiB by default). One key holds one type of value. [`set`](Self::set) and
/// [`delete`](Self::delete) take a key of any type; a collection's methods fail with [`CacheError::WrongType`] on a key of another type.
///
/// Methods that keep their key take it by value. [`key`](Self::key) offers them for a borrowed key.
///
/// # When an operation waits for the network
/// At consistency [`One`](crate::Consistency::One), the default, this node answers from its own memory. It contacts
/// other nodes only for a key that it does not own or has evicted. At a stronger consistency, selected by
/// [`with`](Self::with), every operation contacts other owners. An operation on a key that this node does not own
/// runs at an owner, so a large collection is not transferred.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = rumour::Node::builder()
/// #     .name("doc").cluster_key(rumour::ClusterKey::generate()?).listen("127.0.0.1:0").start().await?;
/// use std::time::Duration;
///
/// let cache = node.cache();
/// cache.set("user:42", "ada").ttl(Duration::from_secs(300)).await?;
/// assert_eq!(cache.get("user:42").await?.as_deref(), Some(&b"ada"[..]));
/// assert!(cache.delete("user:42").await?);
/// assert_eq!(cache.get("user:42").await?, None);
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Cache {
    engine: Engine,
    /// Whether `get_with` calls its loader directly while the cache is unavailable.
    loads_when_unavailable: bool,
    /// Whether calls follow the route of their key. Those that cannot merge go to the primary in any case.
    is_routed: bool,
}

impl Cache {
    pub(crate) fn new(engine: Engine) -> Self {
        Self { engine, loads_when_unavailable: false, is_routed: false }
    }

    /// Returns a handle to the same cache with a different consistency level, which overrides the level of
    /// the key's [namespace](crate::Namespace). Use [`Levels`] to set separate levels for reads and writes.
    ///
    /// An operation waits up to [`consistency_patience`](crate::Tuning::consistency_patience) (2 s by
    /// default) for the other owners of the key. The default is extended while a large transfer makes progress.
    /// A write that first reads from them may wait twice, and a node
    /// that does not own the key tries once more if its owner finds no quorum. If too
    /// few owners respond in time, the operation fails with [`CacheError::NoQuorum`] (nothing was written) or
    /// [`CacheError::Unconfirmed`] (the write is stored at one node and may still reach the other owners).
    ///
    /// [`flush`](Self::flush) ignores this setting and does not wait for other nodes.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = rumour::Node::builder()
    /// #     .name("doc").cluster_key(rumour::ClusterKey::generate()?).listen("127.0.0.1:0").start().await?;
    /// use rumour::{Consistency, Levels};
    ///
    /// let quorum = node.cache().with(Consistency::Quorum);
    /// quorum.set("balance", "10").await?;
    /// assert_eq!(quorum.get("balance").await?.as_deref(), Some(&b"10"[..]));
    ///
    /// let safe_writes = Levels { read: Some(Consistency::One), write: Some(Consistency::Quorum) };
    /// node.cache().with(safe_writes).set("balance", "11").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with(&self, levels: impl Into<Levels>) -> Self {
        Self { engine: self.engine.at(levels.into()), ..*self }
    }

    /// Returns a handle whose calls follow the [route](crate::Route) of their key, as Redis commands do. The key's
    /// primary executes all writes under `Decisions`, and also all reads under `All`. It executes conditional writes
    /// with every handle and route. Loads, and plain values with a source, are not routed.
    ///
    /// A routed call fails with [`CacheError::NoPrimary`] after 10 to 20 s without a primary.
    ///
    /// ```
    /// # async fn example(cache: rumour::Cache) -> Result<(), rumour::CacheError> {
    /// let ticket = cache.routed().counter("tickets").add(1).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn routed(&self) -> Self {
        Self { is_routed: true, ..self.clone() }
    }

    /// Returns a handle whose single-key reads and writes each create a child span of `parent`, plus further
    /// spans on the owners. If `parent` is sampled, the spans are sent to the nodes' trace
    /// [sinks](crate::NodeBuilder::traces).
    ///
    /// ```
    /// # async fn handle(cache: rumour::Cache, traceparent: &str) -> Result<(), Box<dyn std::error::Error>> {
    /// let user = cache.traced(traceparent.parse()?).get("user:42").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn traced(&self, parent: TraceParent) -> Self {
        Self { engine: self.engine.clone().traced(Some(parent)), ..*self }
    }

    /// Returns the value of a key, or `None` if it has none. The value of a [`Counter`] is returned as
    /// decimal text, and a [`HyperLogLog`] in Redis's dense format.
    ///
    /// The result is `None` for a key that holds a collection, too. A key with a [source](crate::source) is loaded if it is missing.
    ///
    /// # Errors
    /// [`CacheError::Unanswered`] if no owner of the key answered, so that this node cannot tell whether there is a value;
    /// [`CacheError::NoQuorum`] at a stronger consistency; [`CacheError::LoadFailed`]; [`CacheError::Joining`] and [`CacheError::Closed`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, CacheError> {
        let key = key.as_ref();
        if self.may_send(key, &Call::GET) {
            let value: Option<Bytes> = self.call(key, Call::GET).boxed().await?;
            self.engine.count_lookup(key, value.is_some());
            return Ok(value);
        }
        let _span = self.engine.span(key, Access::Read);
        self.engine.check_serving()?;
        let _kept = prepare(&self.engine, key, Intent::Read).await?;
        let value = {
            let _guard = self.engine.borrow_execution_lock().await_shared().await;
            self.engine.get(key)
        };
        self.engine.count_lookup(key, value.is_some());
        if self.engine.needs_source(key, value.is_some()) {
            let found = vec![(Bytes::copy_from_slice(key), value)];
            return Ok(self.engine.read_through(found).await?.pop().flatten());
        }
        Ok(value)
    }

    /// Returns the cached value of a key, without counting the lookup or asking the key's source.
    pub(crate) async fn cached(&self, key: &[u8]) -> Result<Option<Bytes>, CacheError> {
        if self.may_send(key, &Call::GET) {
            return self.call(key, Call::GET).boxed().await;
        }
        let _span = self.engine.span(key, Access::Read);
        self.engine.check_serving()?;
        let _kept = prepare(&self.engine, key, Intent::Read).await?;
        let _guard = self.engine.borrow_execution_lock().await_shared().await;
        Ok(self.engine.get(key))
    }

    /// Sets the value of a key: `cache.set("k", "v").ttl(Duration::from_secs(60)).await?`. Replaces the
    /// previous value, whatever its type, and its expiry. For a borrowed key, write `cache.key(id).set("v")`. The
    /// cache keeps the value, so pass a borrowed one as `value.to_owned()`.
    ///
    /// Awaiting the request returns whether the value was written. An unconditional write always returns
    /// `true`.
    ///
    /// # Errors
    /// Awaiting it fails with a [`CacheError`], for instance if the key or the value is too long, the memory is full or this node's clock is wrong.
    pub fn set(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> SetRequest<'_> {
        SetRequest::new(self, key.into(), value.into())
    }

    /// Deletes a key of any type, and returns whether it existed.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was deleted, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, CacheError> {
        if self.engine.goes_to_source(key.as_ref()) {
            let delete = (Bytes::copy_from_slice(key.as_ref()), None);
            return Ok(self.engine.write_to_sources(vec![delete], None, Duration::ZERO).await? > 0);
        }
        self.update(key.as_ref(), Update::Delete).await
    }

    /// Sets the time-to-live of a key, in whole milliseconds from now. Zero deletes the key immediately.
    /// Returns whether the key existed. A node that lacks the key first asks its owners, for a second at most.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool, CacheError> {
        self.update(key.as_ref(), Update::Expire(Some(ttl))).await
    }

    /// Removes the expiry of a key. Returns whether it had one.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn persist(&self, key: impl AsRef<[u8]>) -> Result<bool, CacheError> {
        self.update(key.as_ref(), Update::Expire(None)).await
    }

    /// Returns when a key expires.
    ///
    /// # Errors
    /// Fails like [`get`](Self::get).
    pub async fn ttl(&self, key: impl AsRef<[u8]>) -> Result<Ttl, CacheError> {
        self.query(key.as_ref(), Query::Expiry).await.map(ttl_of)
    }

    /// Returns a handle to the [`Counter`] stored at `key`, without reading or writing it.
    /// For a borrowed key, write `cache.key(id).counter()`.
    pub fn counter(&self, key: impl Into<Bytes>) -> Counter<'_> {
        Counter { cache: self, key: key.into() }
    }

    /// Returns a handle to the set stored at `key`, without reading or writing it. See [`SetOf`].
    /// For a borrowed key, write `cache.key(id).set_of()`.
    pub fn set_of(&self, key: impl Into<Bytes>) -> SetOf<'_> {
        SetOf { cache: self, key: key.into() }
    }

    /// Returns a handle to the [`Map`] stored at `key`, without reading or writing it.
    /// For a borrowed key, write `cache.key(id).map()`.
    pub fn map(&self, key: impl Into<Bytes>) -> Map<'_> {
        Map { cache: self, key: key.into() }
    }

    /// Returns a handle to the [`SortedSet`] stored at `key`, without reading or writing it.
    /// For a borrowed key, write `cache.key(id).sorted_set()`.
    pub fn sorted_set(&self, key: impl Into<Bytes>) -> SortedSet<'_> {
        SortedSet { cache: self, key: key.into() }
    }

    /// Returns a handle to the [`HyperLogLog`] stored at `key`, without reading or writing it.
    /// For a borrowed key, write `cache.key(id).hyperloglog()`.
    pub fn hyperloglog(&self, key: impl Into<Bytes>) -> HyperLogLog<'_> {
        HyperLogLog { cache: self, key: key.into() }
    }

    /// Returns a handle to the [`List`] stored at `key`, without reading or writing it.
    /// For a borrowed key, write `cache.key(id).list()`.
    pub fn list(&self, key: impl Into<Bytes>) -> List<'_> {
        List { cache: self, key: key.into() }
    }

    /// Returns a handle to the multi-value register stored at `key`, without reading or writing it. See
    /// [`Values`].
    /// For a borrowed key, write `cache.key(id).values()`.
    pub fn values(&self, key: impl Into<Bytes>) -> Values<'_> {
        Values { cache: self, key: key.into() }
    }

    /// Deletes every key written before now, across the whole cluster. Other nodes apply the flush when they
    /// receive it, including nodes that are currently partitioned.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was deleted, except possibly after [`CacheError::Unconfirmed`].
    pub async fn flush(&self) -> Result<(), CacheError> {
        let mut own = self.engine.at(self.engine.levels());
        own.flush()?;
        own.confirm().await
    }

    /// Returns the engine handle used by the Redis and admin ports. Not part of the public API.
    #[doc(hidden)]
    #[must_use]
    pub fn engine(&self) -> &Engine {
        &self.engine
    }
}

#[cfg(test)]
mod tests;
