//! What a Rust service calls: [`Cache`], the handles that it gives, and its requests.
//!
//! Each type of collection says what concurrent use gives.

mod batch;
mod changes;
mod counter;
mod invalidation;
mod loading;
mod map;
mod namespace;
mod set;
mod sorted_set;
mod typed;
mod values;
mod warm;

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::{Kind, TAGS_LIMIT};
use tokio::time::Instant;

use crate::consistency::Consistency;
use crate::engine::{
    Access, Condition, Engine, Levels, PinGuard, SetExpiry, SetOptions, Ttl, View, Writer, tags_of,
};
use crate::error::CacheError;
use crate::invalidations::Basis;
use crate::traces::TraceParent;
pub use batch::SetManyRequest;
pub use changes::{Change, Changes};
pub use counter::Counter;
pub use invalidation::InvalidateRequest;
pub use loading::Loaded;
pub use map::Map;
pub use namespace::CacheNamespace;
pub use set::SetOf;
pub use sorted_set::SortedSet;
pub use typed::TypedCache;
pub use values::Values;
pub use warm::{WarmRequest, Warmed};

/// Reads and writes the cluster's keys. [`Node::cache`](crate::Node::cache) gives one.
///
/// A clone is cheap and uses the same cache, so each task may have its own.
///
/// A key has at most [`KEY_BYTES_LIMIT`](crate::values::KEY_BYTES_LIMIT) bytes (64 KiB) and a value at most
/// [`VALUE_BYTES_LIMIT`](crate::values::VALUE_BYTES_LIMIT) (8 MiB). One key holds one type of value. [`set`](Self::set) and
/// [`delete`](Self::delete) take a key of any type; a collection's methods fail with [`CacheError::WrongType`] on a key of another type.
///
/// # When an operation waits for the network
/// At consistency [`One`](Consistency::One), the default, this node answers from its own memory. It asks other nodes only about a key that it does
/// not own or that it has evicted. At a stronger consistency, which [`with`](Self::with) selects, every operation asks other owners.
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
#[derive(Clone)]
pub struct Cache {
    engine: Engine,
}

/// A write that [`Cache::set`] has prepared. Add options, then await it: nothing is written before.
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
        Self { engine }
    }

    /// Returns a handle to the same cache that reads and writes at another consistency. It takes the place of the one that the
    /// [namespace](crate::Namespace) of a key sets. [`Levels`] sets different ones for reads and for writes.
    ///
    /// An operation waits for other owners of the key for [`consistency_patience`](crate::Tuning::consistency_patience) (2 s by default), and
    /// once more where a write first reads from them. If too few answer by then, it fails with [`CacheError::NoQuorum`], which means
    /// that nothing was written, or with [`CacheError::Unconfirmed`], which means that the write is stored here and may still reach the others.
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
        Self { engine: self.engine.at(levels.into()) }
    }

    /// Returns a handle whose reads and writes of one key each make a span below `parent`, with further ones at the owners. They go to the
    /// [sinks](crate::NodeBuilder::traces) of the nodes, if `parent` is sampled.
    ///
    /// ```
    /// # async fn handle(cache: rumour::Cache, traceparent: &str) -> Result<(), Box<dyn std::error::Error>> {
    /// let user = cache.traced(traceparent.parse()?).get("user:42").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn traced(&self, parent: TraceParent) -> Self {
        Self { engine: self.engine.clone().traced(Some(parent)) }
    }

    /// Returns the value of a key, or `None` if it has none. A number, as a [`Counter`] keeps it, is returned as its digits.
    ///
    /// The result is `None` for a key that holds a collection, too. A key with a [source](crate::source) is loaded if it is missing.
    ///
    /// # Errors
    /// [`CacheError::Unanswered`] if no owner of the key answered, so that this node cannot tell whether there is a value;
    /// [`CacheError::NoQuorum`] at a stronger consistency; [`CacheError::LoadFailed`]; [`CacheError::Joining`] and [`CacheError::Closed`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, CacheError> {
        let _span = self.engine.span(key.as_ref(), Access::Read);
        self.engine.check_serving()?;
        let _kept = prepare(&self.engine, key.as_ref()).await?;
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

    /// Sets the value of a key: `cache.set("k", "v").ttl(Duration::from_secs(60)).await?`. What the key held before is replaced, whatever
    /// its type, and so is its expiry.
    ///
    /// Awaiting the request returns whether the value was written, which is always so without a condition.
    ///
    /// # Errors
    /// Awaiting it fails with a [`CacheError`], for instance if the key or the value is too long, the memory is full or this node's clock is wrong.
    pub fn set(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> SetRequest<'_> {
        let (key, value) = (key.into(), value.into());
        let (condition, tags) = (Condition::Always, Ok(Vec::new()));
        let parents = Vec::new();
        SetRequest { engine: &self.engine, key, value, ttl: None, condition, level: None, tags, parents }
    }

    /// Deletes a key of any type, and returns whether it was there.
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
        // Where nothing is known of it nothing has to be deleted.
        change(&self.engine, key.as_ref(), Access::Read, |engine| engine.delete(key.as_ref())).await
    }

    /// Sets the time after which a key expires, counted from now in whole milliseconds. Zero deletes it at once. Returns whether the key was there.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool, CacheError> {
        let expire = |engine: &Engine| engine.expire_at(key.as_ref(), Some(expiry_ms(engine, ttl)));
        change(&self.engine, key.as_ref(), Access::Write, expire).await
    }

    /// Removes the expiry of a key, so that it stays. Returns whether it had one.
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
    /// The same as for [`get`](Self::get).
    pub async fn ttl(&self, key: impl AsRef<[u8]>) -> Result<Ttl, CacheError> {
        let _span = self.engine.span(key.as_ref(), Access::Read);
        self.engine.check_serving()?;
        let _kept = prepare(&self.engine, key.as_ref()).await?;
        Ok(self.engine.expiry(key.as_ref()))
    }

    /// Returns a handle to the number under a key. This reads and writes nothing yet: see [`Counter`].
    pub fn counter(&self, key: impl Into<Bytes>) -> Counter<'_> {
        Counter::new(&self.engine, key.into())
    }

    /// Returns a handle to the set under a key. This reads and writes nothing yet: see [`SetOf`].
    pub fn set_of(&self, key: impl Into<Bytes>) -> SetOf<'_> {
        SetOf::new(&self.engine, key.into())
    }

    /// Returns a handle to the map under a key. This reads and writes nothing yet: see [`Map`].
    pub fn map(&self, key: impl Into<Bytes>) -> Map<'_> {
        Map::new(&self.engine, key.into())
    }

    /// Returns a handle to the sorted set under a key. This reads and writes nothing yet: see [`SortedSet`].
    pub fn sorted_set(&self, key: impl Into<Bytes>) -> SortedSet<'_> {
        SortedSet::new(&self.engine, key.into())
    }

    /// Returns a handle to the multi-value register under a key. This reads and writes nothing yet: see [`Values`].
    pub fn values(&self, key: impl Into<Bytes>) -> Values<'_> {
        Values::new(&self.engine, key.into())
    }

    /// Deletes every key of the whole cluster that was written before now. Other nodes follow as soon as they hear of it, also those that are cut
    /// off at the moment.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was deleted.
    pub async fn flush(&self) -> Result<(), CacheError> {
        self.engine.flush()
    }

    /// Returns the handle that the Redis and admin doors work with. No part of the public API.
    #[doc(hidden)]
    #[must_use]
    pub fn engine(&self) -> &Engine {
        &self.engine
    }
}

impl SetRequest<'_> {
    /// Has the value expire after `ttl`, counted in whole milliseconds from when the request is awaited. Without it the value lives as long as its
    /// namespace says, and else it stays.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Gives the value tags, 16 at most, by which it can be [invalidated](Cache::invalidate_tag) together with others. It has them until it is set anew.
    ///
    /// Awaiting the request fails with [`CacheError::InvalidTags`] if there are more, or one is empty or longer than a key may be.
    pub fn tags<T: AsRef<[u8]>>(mut self, tags: impl IntoIterator<Item = T>) -> Self {
        self.tags = tags_of(tags);
        self
    }

    /// Says from which keys the value was made, 16 at most: it goes when one of them is changed, deleted or ends. Their namespaces have to
    /// [allow](crate::NamespaceSettings::cascade) it.
    ///
    /// What counts is how this node has them when the request is awaited. If one may change between reading it and that, use [`get_with`](Cache::get_with), which
    /// notices. Values that are set whole are always told apart; of a counter or a collection changes that two nodes make at the same time may pass for one.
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
    /// Awaiting the request fails with [`CacheError::NotCascading`], or with [`CacheError::InvalidTags`] if there are too many.
    pub fn made_from<K: Into<Bytes>>(mut self, keys: impl IntoIterator<Item = K>) -> Self {
        self.parents = keys.into_iter().map(Into::into).collect();
        self
    }

    /// Sets how many owners have to hold the value before the write succeeds, for this write only. See [`Cache::with`].
    pub fn consistency(mut self, level: Consistency) -> Self {
        self.level = Some(level);
        self
    }

    /// Writes only if the key is not there. That is no lock: when two nodes write at the same moment, both may find the key absent, and both
    /// return `true`. The later write stays.
    pub fn if_absent(mut self) -> Self {
        self.condition = Condition::IfAbsent;
        self
    }

    /// Writes only if the key is there, whatever its type. Another node may delete it at the same moment.
    pub fn if_present(mut self) -> Self {
        self.condition = Condition::IfPresent;
        self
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
            if let Some(backlog) = self.engine.disk_backlog() {
                backlog.await;
            }
            let levels = self.engine.levels();
            let _span = self.engine.span(&self.key, Access::Write);
            let mut engine =
                self.engine.at(Levels { write: self.level.or(levels.write), ..levels }).traced(None);
            let key = self.key.clone();
            let basis = basis(self.engine, self.tags?, &self.parents, None).await?;
            let is_tagged = !basis.tags.is_empty();
            let is_blind = options.condition == Condition::Always;
            if is_blind && !is_tagged && engine.goes_to_source(&key) {
                return engine
                    .write_to_sources(vec![(key, Some(self.value))], ends_at_ms)
                    .await
                    .map(|_| true);
            }
            let set = |engine: &Engine| engine.set_based(&key, self.value, options, &basis);
            if is_blind && engine.level(&key, Access::Write) == Consistency::One {
                // What the key holds does not matter to anybody.
                return set(&engine);
            }
            if is_blind && !is_tagged && engine.goes_unread(&key) {
                let written = set(&engine)?;
                engine.confirm().await?;
                return Ok(written);
            }
            // An owner takes a key that it has evicted for absent.
            let is_local = options.condition != Condition::IfPresent && !engine.lacks(&key, Access::Read);
            let access = if is_local { Access::Read } else { Access::Write };
            change(&engine, &key, access, set).await
        })
    }
}

/// What a value hangs on that has these tags and is made from these keys, by a load since some time if it was loaded.
async fn basis(
    engine: &Engine,
    tags: Vec<u64>,
    parents: &[Bytes],
    loaded_since: Option<Instant>,
) -> Result<Basis, CacheError> {
    let keys = || parents.iter().map(|key| &key[..]);
    let _kept = match keys().map(|key| engine.level(key, Access::Read)).max() {
        // Too many are refused below, and need not be fetched.
        Some(level) if parents.len() <= TAGS_LIMIT => {
            let kept = engine.prepare(keys(), Access::Read, level).await?;
            keys().try_for_each(|key| kept.check(key))?;
            Some(kept)
        }
        _ => None,
    };
    engine.basis(tags, keys(), loaded_since)
}

/// Has `read` look at what the key shows, if it is of this type; `None` if there is nothing.
///
/// Fails while the node joins or after it stopped, and if the key is of another type.
async fn read<R>(
    engine: &Engine,
    key: &[u8],
    wanted: Kind,
    read: impl FnOnce(View<'_>) -> R,
) -> Result<Option<R>, CacheError> {
    let _span = engine.span(key, Access::Read);
    engine.check_serving()?;
    let _kept = prepare(engine, key).await?;
    engine.read(key, |view| {
        engine.count_lookup(key, view.is_some());
        match view {
            None => Ok(None),
            Some(view) if view.kind() == wanted => Ok(Some(read(view))),
            Some(_) => Err(CacheError::WrongType { wanted }),
        }
    })
}

/// Has `write` change a key that shows this type or nothing, if there is memory for more.
async fn grow<R>(
    engine: &Engine,
    key: &[u8],
    wanted: Kind,
    change: impl FnOnce(&mut Writer<'_>) -> Result<R, CacheError>,
) -> Result<R, CacheError> {
    engine.check_memory()?;
    write(engine, key, wanted, change).await
}

/// The same for what needs no memory.
async fn write<R>(
    engine: &Engine,
    key: &[u8],
    wanted: Kind,
    write: impl FnOnce(&mut Writer<'_>) -> Result<R, CacheError>,
) -> Result<R, CacheError> {
    let write = |engine: &Engine| {
        engine.write(key, |key| {
            key.expect(wanted)?;
            write(key)
        })?
    };
    change(engine, key, Access::Write, write).await
}

/// Brings in what a read of a key needs from others.
async fn prepare(engine: &Engine, key: &[u8]) -> Result<PinGuard, CacheError> {
    let kept = engine.prepare([key], Access::Read, engine.level(key, Access::Read)).await?;
    kept.check(key)?;
    Ok(kept)
}

/// Brings in what a change of a key needs from others, makes it, and waits until as many owners hold it as are asked for.
async fn change<R>(
    engine: &Engine,
    key: &[u8],
    access: Access,
    change: impl FnOnce(&Engine) -> Result<R, CacheError>,
) -> Result<R, CacheError> {
    let _span = engine.span(key, Access::Write);
    // What others write with the same handle meanwhile is not waited for.
    let mut own = engine.at(engine.levels());
    let _kept = own.prepare([key], access, own.level(key, Access::Write)).await?;
    let outcome = change(&own)?;
    own.confirm().await?;
    Ok(outcome)
}

fn expiry_ms(engine: &Engine, ttl: Duration) -> u64 {
    engine.now_ms().saturating_add(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests;
