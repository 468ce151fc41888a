//! The API for Rust services: [`Cache`], its handles and its request builders.
//!
//! Each collection type documents its behaviour under concurrent use.

mod batch;
mod changes;
mod counter;
mod hyperloglog;
mod invalidation;
mod key;
mod list;
mod loading;
pub(crate) mod locks;
mod map;
mod namespace;
mod pubsub;
pub(crate) mod rate_limiter;
pub(crate) mod register;
mod set;
mod sorted_set;
mod typed;
mod values;
mod warm;

use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::{Kind, TAGS_LIMIT, ValueType};
use tokio::time::Instant;

use crate::base::consistency::Consistency;
use crate::base::traces::TraceParent;
pub use crate::caching::tracked_keys::Cause;
use crate::engine::{
    Access, Condition, Edit, Editor, Engine, Intent, Levels, PinGuard, SetExpiry, SetOptions, Ttl, View,
    Writer, tags_of,
};
use crate::error::CacheError;
use crate::store::invalidations::Basis;
pub use batch::SetManyRequest;
pub use changes::{Change, Changes, Notice};
pub use counter::Counter;
pub use hyperloglog::HyperLogLog;
pub use invalidation::InvalidateRequest;
pub use key::CacheKey;
pub use list::List;
pub use loading::Loaded;
pub use map::Map;
pub use namespace::CacheNamespace;
pub use pubsub::{Message, Subscription, SubscriptionError};
pub use set::SetOf;
pub use sorted_set::SortedSet;
pub use typed::{ByteKeys, TypedCache, TypedKey};
pub use values::Values;
pub use warm::{WarmRequest, Warmed};

/// A handle for reading and writing the cluster's keys, returned by [`Node::cache`](crate::Node::cache).
///
/// A clone is cheap and uses the same cache, so each task may have its own.
///
/// A key has at most [`KEY_BYTES_LIMIT`](crate::values::KEY_BYTES_LIMIT) bytes (64 KiB) and a value at most
/// [`VALUE_BYTES_LIMIT`](crate::values::VALUE_BYTES_LIMIT) (8 MiB). One key holds one type of value. [`set`](Self::set) and
/// [`delete`](Self::delete) take a key of any type; a collection's methods fail with [`CacheError::WrongType`] on a key of another type.
///
/// Methods that keep their key take it by value. [`key`](Self::key) offers them for a borrowed key.
///
/// # When an operation waits for the network
/// At consistency [`One`](Consistency::One), the default, this node answers from its own memory. It contacts
/// other nodes only for a key that it does not own or has evicted. At a stronger consistency, selected by
/// [`with`](Self::with), every operation contacts other owners.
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
}

/// A write prepared by [`Cache::set`]. Add options, then await it. Nothing is written until it is awaited.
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

impl Cache {
    pub(crate) fn new(engine: Engine) -> Self {
        Self { engine, loads_when_unavailable: false }
    }

    /// Returns a handle to the same cache with a different consistency level, which overrides the level of
    /// the key's [namespace](crate::Namespace). Use [`Levels`] to set separate levels for reads and writes.
    ///
    /// An operation waits up to [`consistency_patience`](crate::Tuning::consistency_patience) (2 s by
    /// default) for the other owners of the key. A write that first reads from them may wait twice. If too
    /// few owners respond in time, the operation fails with [`CacheError::NoQuorum`] (nothing was written) or
    /// [`CacheError::Unconfirmed`] (the write is stored locally and may still reach the other owners).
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
        let _span = self.engine.span(key.as_ref(), Access::Read);
        self.engine.check_serving()?;
        let _kept = prepare(&self.engine, key.as_ref(), Intent::Read).await?;
        let value = self.engine.get(key.as_ref());
        self.engine.count_lookup(key.as_ref(), value.is_some());
        if self.engine.needs_source(key.as_ref(), value.is_some()) {
            return Ok(self
                .engine
                .read_through(vec![(Bytes::copy_from_slice(key.as_ref()), value)])
                .await?
                .pop()
                .flatten());
        }
        Ok(value)
    }

    /// Returns the cached value of a key, without counting the lookup or asking the key's source.
    pub(crate) async fn cached(&self, key: &[u8]) -> Result<Option<Bytes>, CacheError> {
        let _span = self.engine.span(key, Access::Read);
        self.engine.check_serving()?;
        let _kept = prepare(&self.engine, key, Intent::Read).await?;
        Ok(self.engine.get(key))
    }

    /// Sets the value of a key: `cache.set("k", "v").ttl(Duration::from_secs(60)).await?`. Replaces the
    /// previous value, whatever its type, and its expiry.
    ///
    /// Awaiting the request returns whether the value was written. An unconditional write always returns
    /// `true`.
    ///
    /// # Errors
    /// Awaiting it fails with a [`CacheError`], for instance if the key or the value is too long, the memory is full or this node's clock is wrong.
    pub fn set(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> SetRequest<'_> {
        let (key, value) = (key.into(), value.into());
        let (condition, tags) = (Condition::Always, Ok(Vec::new()));
        let parents = Vec::new();
        SetRequest { engine: &self.engine, key, value, ttl: None, condition, level: None, tags, parents }
    }

    /// Deletes a key of any type, and returns whether it existed.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was deleted, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, CacheError> {
        if self.engine.goes_to_source(key.as_ref()) {
            return Ok(self
                .engine
                .write_to_sources(vec![(Bytes::copy_from_slice(key.as_ref()), None)], None)
                .await?
                > 0);
        }
        // `Access::Read` is enough: if no state is known for the key, there is nothing to delete.
        change(&self.engine, key.as_ref(), Access::Read, |engine| engine.delete(key.as_ref())).await
    }

    /// Sets the time-to-live of a key, in whole milliseconds from now. Zero deletes the key immediately.
    /// Returns whether the key existed.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool, CacheError> {
        let expire = |engine: &Engine| engine.expire_at(key.as_ref(), Some(expiry_ms(engine, ttl)));
        change(&self.engine, key.as_ref(), Access::Write, expire).await
    }

    /// Removes the expiry of a key. Returns whether it had one.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn persist(&self, key: impl AsRef<[u8]>) -> Result<bool, CacheError> {
        let expire = |engine: &Engine| engine.expire_at(key.as_ref(), None);
        change(&self.engine, key.as_ref(), Access::Write, expire).await
    }

    /// Returns when a key expires.
    ///
    /// # Errors
    /// Fails like [`get`](Self::get).
    pub async fn ttl(&self, key: impl AsRef<[u8]>) -> Result<Ttl, CacheError> {
        let _span = self.engine.span(key.as_ref(), Access::Read);
        self.engine.check_serving()?;
        let _kept = prepare(&self.engine, key.as_ref(), Intent::Read).await?;
        Ok(self.engine.expiry(key.as_ref()))
    }

    /// Returns a handle to the [`Counter`] stored at `key`, without reading or writing it.
    pub fn counter(&self, key: impl Into<Bytes>) -> Counter<'_> {
        Counter::new(&self.engine, key.into())
    }

    /// Returns a handle to the set stored at `key`, without reading or writing it. See [`SetOf`].
    pub fn set_of(&self, key: impl Into<Bytes>) -> SetOf<'_> {
        SetOf::new(&self.engine, key.into())
    }

    /// Returns a handle to the [`Map`] stored at `key`, without reading or writing it.
    pub fn map(&self, key: impl Into<Bytes>) -> Map<'_> {
        Map::new(&self.engine, key.into())
    }

    /// Returns a handle to the [`SortedSet`] stored at `key`, without reading or writing it.
    pub fn sorted_set(&self, key: impl Into<Bytes>) -> SortedSet<'_> {
        SortedSet::new(&self.engine, key.into())
    }

    /// Returns a handle to the [`HyperLogLog`] stored at `key`, without reading or writing it.
    pub fn hyperloglog(&self, key: impl Into<Bytes>) -> HyperLogLog<'_> {
        HyperLogLog::new(&self.engine, key.into())
    }

    /// Returns a handle to the [`List`] stored at `key`, without reading or writing it.
    pub fn list(&self, key: impl Into<Bytes>) -> List<'_> {
        List::new(&self.engine, key.into())
    }

    /// Returns a handle to the multi-value register stored at `key`, without reading or writing it. See
    /// [`Values`].
    pub fn values(&self, key: impl Into<Bytes>) -> Values<'_> {
        Values::new(&self.engine, key.into())
    }

    /// Deletes every key written before now, across the whole cluster. Other nodes apply the flush when they
    /// receive it, including nodes that are currently partitioned.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was deleted.
    pub async fn flush(&self) -> Result<(), CacheError> {
        self.engine.flush()
    }

    /// Returns the engine handle used by the Redis and admin ports. Not part of the public API.
    #[doc(hidden)]
    #[must_use]
    pub fn engine(&self) -> &Engine {
        &self.engine
    }
}

impl SetRequest<'_> {
    /// Makes the value expire after `ttl`, counted in whole milliseconds from when the request is awaited.
    /// Defaults to the time-to-live of the key's namespace, or no expiry if the namespace has none.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Attaches up to 16 tags, by which the value can be [invalidated](Cache::invalidate_tag) together with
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
    /// between your read and that moment, use [`get_with`](Cache::get_with), which detects this. Versions of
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

/// Returns the dependencies of the value of `key`, with these tags and parent keys. For a loaded value, `loaded_since` is
/// when the load started.
async fn basis(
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
async fn read<R>(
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
async fn grow<R>(
    engine: &Engine,
    key: &[u8],
    wanted: Kind,
    change: impl FnOnce(&mut Writer<'_>) -> Result<R, CacheError>,
) -> Result<R, CacheError> {
    await_room(engine).await?;
    write(engine, key, wanted, change).await
}

/// Like `edit`, but first checks that there is memory for the key to grow.
async fn edit_growing<R>(
    engine: &Engine,
    key: &[u8],
    scope: Edit,
    change: impl FnMut(&mut Editor<'_, '_>) -> Result<R, CacheError>,
) -> Result<R, CacheError> {
    await_room(engine).await?;
    edit(engine, key, scope, change).await
}

/// Applies [`Engine::edit`] without checking the memory limit.
async fn edit<R>(
    engine: &Engine,
    key: &[u8],
    scope: Edit,
    mut edit: impl FnMut(&mut Editor<'_, '_>) -> Result<R, CacheError>,
) -> Result<R, CacheError> {
    change(engine, key, Access::Write, |engine| engine.edit(key, scope, &mut edit)?).await
}

async fn await_room(engine: &Engine) -> Result<(), CacheError> {
    if let Some(backlog) = engine.write_backlog() {
        backlog.await;
    }
    engine.check_memory()
}

/// Applies `write` to a key that is absent or of type `wanted`, without checking the memory limit.
async fn write<R>(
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
async fn prepare(engine: &Engine, key: &[u8], intent: Intent) -> Result<PinGuard, CacheError> {
    engine.check_ordinary(key)?;
    let kept = engine.prepare_for([key], intent, engine.level(key, Access::Read)).await?;
    kept.check(key)?;
    Ok(kept)
}

/// Fetches the state that the write needs from other nodes, applies `change`, and waits for as many owners to
/// acknowledge it as the consistency level requires.
async fn change<R>(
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

fn expiry_ms(engine: &Engine, ttl: Duration) -> u64 {
    engine.now_ms().saturating_add(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests;
