//! Multi-key operations, which send one request per node instead of one per key.

use std::collections::BTreeMap;
use std::fmt;
use std::future::IntoFuture;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;

use super::Cache;
use super::access::expiry_ms;
use super::call::{Call, Reply, SetValue, Update};
use crate::base::consistency::Consistency;
use crate::engine::{Access, Engine, Intent, Levels, SetExpiry, SetOptions, tags_of};
use crate::replica::error::CacheError;

/// The keys that are deleted between two waits for room.
const DELETES_PER_STEP: usize = 1024;
/// The calls of one batch that are in flight together.
const CALLS_PER_STEP: usize = 1024;

/// A batch of writes created by [`Cache::set_many`]. Set options, then await it; nothing is written until
/// then.
#[must_use = "nothing is written until it is awaited"]
pub struct SetManyRequest<'a> {
    cache: &'a Cache,
    entries: Vec<(Bytes, Bytes)>,
    ttl: Option<Duration>,
    jitter: Duration,
    level: Option<Consistency>,
    tags: Result<Vec<u64>, CacheError>,
}

impl Cache {
    /// Returns the values of several keys in the given order, each as [`get`](Self::get) would. Sends one
    /// request to each node that is needed.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = rumour::Node::builder()
    /// #     .name("doc").cluster_key(rumour::ClusterKey::generate()?).listen("127.0.0.1:0").start().await?;
    /// # let cache = node.cache();
    /// cache.set_many([("a", "1"), ("b", "2")]).await?;
    /// let values = cache.get_many(["a", "b", "c"]).await?;
    /// assert_eq!(values, [Some("1".into()), Some("2".into()), None]);
    /// assert_eq!(cache.delete_many(["a", "c"]).await?, 1);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails like [`get`](Self::get) if any key cannot be read.
    pub async fn get_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Bytes>>, CacheError> {
        let keys: Vec<K> = keys.into_iter().collect();
        let found = self.fetch_many(&keys).await?;
        keys.iter()
            .zip(&found)
            .for_each(|(key, value)| self.engine.count_lookup(key.as_ref(), value.is_some()));
        self.complete(&keys, found).await
    }

    /// Loads the values that are missing in `found` from their sources.
    pub(super) async fn complete(
        &self,
        keys: &[impl AsRef<[u8]>],
        found: Vec<Option<Bytes>>,
    ) -> Result<Vec<Option<Bytes>>, CacheError> {
        if !self.engine.has_sources() {
            return Ok(found);
        }
        let found = keys.iter().map(|key| Bytes::copy_from_slice(key.as_ref())).zip(found).collect();
        self.engine.read_through(found).await
    }

    /// Reads the cached values of `keys` without counting the lookups.
    pub(super) async fn fetch_many(
        &self,
        keys: &[impl AsRef<[u8]>],
    ) -> Result<Vec<Option<Bytes>>, CacheError> {
        let engine = &self.engine;
        engine.check_serving()?;
        let mut kept = Vec::new();
        let mut sent = Vec::new();
        for (level, mut keys) in by_level(engine, Access::Read, keys.iter().map(AsRef::as_ref)) {
            keys.iter().try_for_each(|key| engine.check_ordinary(key))?;
            sent.extend(keys.extract_if(.., |key| self.routes(key, &Call::GET)));
            let mut copies = None;
            if level == Consistency::One && keys.iter().any(|key| engine.may_forward_key(key)) {
                copies = engine.fetch_if_small(&keys, Intent::Read).boxed().await;
            }
            let pins = if let Some(pins) = copies {
                pins
            } else {
                sent.extend(keys.extract_if(.., |key| engine.may_forward_key(key)));
                engine.prepare(keys.iter().copied(), Access::Read, level).await?
            };
            keys.into_iter().try_for_each(|key| pins.check(key))?;
            kept.push(pins);
        }

        let values: Vec<Option<Bytes>> = self.call_each(&sent, |_| Call::GET).await?;
        let replies = BTreeMap::from_iter(sent.into_iter().zip(values));
        let value = |key: &[u8]| replies.get(key).cloned().unwrap_or_else(|| engine.get(key));
        let _guard = engine.borrow_execution_lock().await_shared().await;
        Ok(keys.iter().map(|key| value(key.as_ref())).collect())
    }

    /// Makes one call for each key. The calls run concurrently, so that those for the same node can share a request.
    async fn call_each<R: TryFrom<Reply, Error = CacheError>>(
        &self,
        keys: &[&[u8]],
        call: impl Fn(&[u8]) -> Call<'static>,
    ) -> Result<Vec<R>, CacheError> {
        let mut replies = Vec::new();
        for keys in keys.chunks(CALLS_PER_STEP) {
            let calls = Vec::from_iter(keys.iter().map(|key| self.call(key, call(key)).boxed()));
            for reply in join_all(calls).await {
                replies.push(reply?);
            }
        }
        Ok(replies)
    }

    /// Sets the values of several keys: `cache.set_many([("a", "1"), ("b", "2")]).await?`. Each is a separate
    /// write, as with [`set`](Self::set), so readers may see some before the others.
    ///
    /// # Errors
    /// Awaiting the request fails with a [`CacheError`] if any value cannot be written. Other values may
    /// still have been written.
    pub fn set_many<K: Into<Bytes>, V: Into<Bytes>>(
        &self,
        entries: impl IntoIterator<Item = (K, V)>,
    ) -> SetManyRequest<'_> {
        let entries = entries.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        SetManyRequest {
            cache: self,
            entries,
            ttl: None,
            jitter: Duration::ZERO,
            level: None,
            tags: Ok(Vec::new()),
        }
    }

    /// Deletes several keys of any type, and returns how many of them existed.
    ///
    /// # Errors
    /// Fails with a [`CacheError`] if any key cannot be deleted. Other keys may still have been deleted.
    pub async fn delete_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<usize, CacheError> {
        let keys: Vec<K> = keys.into_iter().collect();
        if keys.iter().any(|key| self.engine.goes_to_source(key.as_ref())) {
            let deletes = keys.iter().map(|key| (Bytes::copy_from_slice(key.as_ref()), None)).collect();
            return self.engine.write_to_sources(deletes, None, Duration::ZERO).await;
        }
        let mut removed = 0;
        for (level, mut keys) in by_level(&self.engine, Access::Write, keys.iter().map(AsRef::as_ref)) {
            let delete = |_: &[u8]| Call::Update(Update::Delete);
            let sent = Vec::from_iter(keys.extract_if(.., |key| self.may_send(key, &delete(key))));
            let existed: Vec<bool> = self.call_each(&sent, delete).await?;
            removed += existed.into_iter().filter(|existed| *existed).count();
            for keys in keys.chunks(DELETES_PER_STEP) {
                removed += self.remove_at(level, keys).await?;
            }
        }
        Ok(removed)
    }

    /// Deletes keys. If some were absent, it then waits until there is room for more tombstones.
    async fn remove_at(&self, level: Consistency, keys: &[&[u8]]) -> Result<usize, CacheError> {
        let mut removed = 0;
        let mut own = self.engine.at(self.engine.levels());
        let gate = self.engine.enter_here(keys).await;
        let pins = own.prepare(keys.iter().copied(), Access::Read, level).await?;
        {
            let _guard = own.borrow_execution_lock().await_shared().await;
            for key in keys {
                removed += usize::from(own.delete(key)?);
            }
        }
        drop(gate);
        own.confirm().await?;
        drop(pins);
        if removed < keys.len() {
            self.engine.await_room_for_tombstones().await;
        }
        Ok(removed)
    }
}

impl SetManyRequest<'_> {
    /// Sets the values to expire after `ttl`, in whole milliseconds from when the request is awaited. By
    /// default each value uses its namespace's TTL, or never expires if there is none.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Extends the time-to-live of each value by its own random time of up to `max`; see
    /// [`SetRequest::jitter`](crate::cache::SetRequest::jitter).
    pub fn jitter(mut self, max: Duration) -> Self {
        self.jitter = max;
        self
    }

    /// Attaches these tags to all of the values; see [`SetRequest::tags`](crate::cache::SetRequest::tags).
    pub fn tags<T: AsRef<[u8]>>(mut self, tags: impl IntoIterator<Item = T>) -> Self {
        self.tags = tags_of(tags);
        self
    }

    /// Sets how many owners have to hold the values before the request succeeds. See [`Cache::with`].
    pub fn consistency(mut self, level: Consistency) -> Self {
        self.level = Some(level);
        self
    }
}

impl fmt::Debug for SetManyRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SetManyRequest")
            .field("entries", &self.entries.len())
            .field("ttl", &self.ttl)
            .finish_non_exhaustive()
    }
}

impl<'a> IntoFuture for SetManyRequest<'a> {
    type Output = Result<(), CacheError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let levels = self.cache.engine.levels();
            let cache = self.cache.with(Levels { write: self.level.or(levels.write), ..levels });
            let engine = &cache.engine;
            if let Some(backlog) = engine.write_backlog() {
                backlog.await;
            }
            let basis = engine.basis(&[], self.tags?, [], None)?;
            let ends_at_ms = self.ttl.map(|ttl| expiry_ms(engine, ttl));
            if basis.tags.is_empty() && self.entries.iter().any(|(key, _)| engine.goes_to_source(key)) {
                let values = self.entries.into_iter().map(|(key, value)| (key, Some(value))).collect();
                return engine.write_to_sources(values, ends_at_ms, self.jitter).await.map(drop);
            }
            let end_of = |key: &[u8]| engine.jittered_end(key, ends_at_ms, self.jitter);
            let mut groups: BTreeMap<Consistency, Vec<(Bytes, Bytes)>> = BTreeMap::new();
            // Concurrent calls have no order, so only the last value of a key is sent.
            let mut sent = BTreeMap::new();
            let unconditional = Call::Update(Update::Set(SetValue::default()));
            for (key, value) in self.entries {
                if sent.contains_key(&key) || cache.may_send(&key, &unconditional) {
                    cache.engine.limits().check_value(value.len())?;
                    sent.insert(key, value);
                } else {
                    groups.entry(engine.level(&key, Access::Write)).or_default().push((key, value));
                }
            }

            for (level, entries) in groups {
                let mut own = engine.at(engine.levels());
                let keys = Vec::from_iter(entries.iter().map(|(key, _)| &key[..]));
                let gate = engine.enter_here(&keys).await;
                let goes_unread = level == Consistency::One
                    || basis.tags.is_empty() && entries.iter().all(|(key, _)| own.goes_unread(key));
                let _kept =
                    if goes_unread { None } else { Some(own.prepare(keys, Access::Read, level).await?) };
                {
                    let _guard = own.borrow_execution_lock().await_shared().await;
                    for (key, value) in &entries {
                        let expiry = end_of(key).map_or(SetExpiry::Clear, SetExpiry::At);
                        let options = SetOptions { expiry, ..SetOptions::default() };
                        own.set_with_dependencies(key, value.clone(), options, &basis)?;
                    }
                }
                drop(gate);
                own.confirm().await?;
            }

            let keys = Vec::from_iter(sent.keys().map(|key| &key[..]));
            let set = |key: &[u8]| {
                let value = sent[key].clone();
                Call::Update(Update::Set(SetValue {
                    value,
                    ends_at_ms: end_of(key),
                    if_exists: None,
                    basis: basis.clone(),
                }))
            };
            cache.call_each::<bool>(&keys, set).await.map(drop)
        })
    }
}

/// Groups keys by their consistency level for `access`.
fn by_level<'a>(
    engine: &Engine,
    access: Access,
    keys: impl Iterator<Item = &'a [u8]>,
) -> BTreeMap<Consistency, Vec<&'a [u8]>> {
    let mut groups: BTreeMap<Consistency, Vec<&[u8]>> = BTreeMap::new();
    keys.for_each(|key| groups.entry(engine.level(key, access)).or_default().push(key));
    groups
}
