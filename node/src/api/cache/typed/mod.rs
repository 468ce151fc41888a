//! Values of one type under one prefix.

mod compute;
mod format;
mod keys;
mod load_many;
mod newer;
mod refresh;
mod removal;
mod versioned;

use std::fmt::{self, Display};
use std::future::Future;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;

use super::call::Update;
use super::load_steps::{Encoded, Load, LoadResult, Plan, Step, Target};
use super::loading::{keeping_error, never_failing};
use super::{Cache, Loaded, SetManyRequest, SetRequest};
use crate::api::codec::envelope::{Options, Unusable};
use crate::api::codec::{Decode, Encode, Json};
use crate::engine::Levels;
use crate::replica::error::{CacheError, LoadError};
pub use compute::{Computed, Op};
use format::Migration;
pub use keys::{ByteKeys, TypedKey};
use newer::{GRACE, Newer};

/// A typed view of the keys with one prefix, returned by [`Cache::typed`].
///
/// By default, values are stored as plain JSON. [`codec`](Self::codec), [`compression`](Self::compression),
/// [`checksum`](Self::checksum) and [`version`](Self::version) change that. A value that is damaged or does not
/// decode as `T` is treated as missing. Such values are logged and counted in
/// [`undecodable`](crate::status::NamespaceStats::undecodable). Keys are text or bytes, unless
/// [`keyed_by`](Self::keyed_by) gives them a type.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = rumour::Node::builder()
/// #     .name("doc").cluster_key(rumour::ClusterKey::generate()?).listen("127.0.0.1:0").start().await?;
/// # let cache = node.cache();
/// use std::time::Duration;
///
/// #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct User {
///     name: String,
/// }
///
/// let users = cache.typed::<User>("user:");
/// let ada = User { name: "ada".into() };
/// users.set("42", &ada)?.ttl(Duration::from_secs(300)).await?;
/// assert_eq!(users.get("42").await?, Some(ada));
/// assert_eq!(cache.get("user:42").await?.as_deref(), Some(&br#"{"name":"ada"}"#[..]));
/// # Ok(())
/// # }
/// ```
pub struct TypedCache<T, C = Json, K = ByteKeys> {
    cache: Cache,
    prefix: Bytes,
    codec: Arc<C>,
    options: Options,
    migrations: Vec<Migration<T>>,
    values: PhantomData<fn(T) -> T>,
    keys: PhantomData<fn(K)>,
}

impl Cache {
    /// Returns a handle to the values of type `T` whose keys start with `prefix`, without reading or writing
    /// them. See [`TypedCache`].
    #[must_use]
    pub fn typed<T>(&self, prefix: impl Into<Bytes>) -> TypedCache<T> {
        TypedCache {
            cache: self.clone(),
            prefix: prefix.into(),
            codec: Arc::new(Json),
            options: Options::default(),
            migrations: Vec::new(),
            values: PhantomData,
            keys: PhantomData,
        }
    }
}

impl<T, C, K> Clone for TypedCache<T, C, K> {
    fn clone(&self) -> Self {
        let cache = self.cache.clone();
        let prefix = self.prefix.clone();
        Self { cache, prefix, codec: self.codec.clone(), migrations: self.migrations.clone(), ..*self }
    }
}

impl<T, C, K> fmt::Debug for TypedCache<T, C, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TypedCache")
            .field("cache", &self.cache)
            .field("prefix", &self.prefix)
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}

impl<T, C, K> TypedCache<T, C, K> {
    /// Returns a copy of this handle with a different consistency level. See [`Cache::with`].
    #[must_use]
    pub fn with(&self, levels: impl Into<Levels>) -> Self {
        Self { cache: self.cache.with(levels), ..self.clone() }
    }

    /// Returns a copy of this handle whose calls follow the route of their key. See [`Cache::routed`].
    #[must_use]
    pub fn routed(&self) -> Self {
        Self { cache: self.cache.routed(), ..self.clone() }
    }
}

impl<T, C: Decode<T>, K> TypedCache<T, C, K> {
    /// Returns a value, or `None` if it is missing or does not decode as `T`.
    ///
    /// # Errors
    /// Fails like [`Cache::get`].
    pub async fn get(&self, key: impl TypedKey<K>) -> Result<Option<T>, CacheError> {
        let full = self.full_inline(key);
        if self.cache.engine.has_sources() {
            return Ok(Box::pin(self.decoded(&[Bytes::copy_from_slice(&full)])).await?.pop().flatten());
        }
        let stored = self.cache.cached(&full).await?;
        let value =
            self.own_version(&full, stored).await?.and_then(|stored| self.decode(&full, &stored).ok());
        self.cache.engine.count_lookup(&full, value.is_some());
        Ok(value)
    }

    /// Returns several values in the order of their keys. See [`Cache::get_many`].
    ///
    /// # Errors
    /// Fails like [`Cache::get_many`].
    pub async fn get_many<Q: TypedKey<K>>(
        &self,
        keys: impl IntoIterator<Item = Q>,
    ) -> Result<Vec<Option<T>>, CacheError> {
        self.decoded(&keys.into_iter().map(|key| self.full(key)).collect::<Vec<_>>()).await
    }

    async fn decoded(&self, keys: &[Bytes]) -> Result<Vec<Option<T>>, CacheError> {
        let found = self.cache.fetch_many(keys).await?;
        let were_cached: Vec<bool> = found.iter().map(Option::is_some).collect();
        let mut found = self.cache.complete(keys, found).await?;
        for (key, stored) in keys.iter().zip(&mut found) {
            *stored = self.own_version(key, stored.take()).await?;
        }
        let decode = |((key, value), was_cached): ((&Bytes, Option<Bytes>), bool)| {
            let value = value.and_then(|value| self.decode(key, &value).ok());
            self.cache.engine.count_lookup(key, was_cached && value.is_some());
            value
        };
        Ok(keys.iter().zip(found).zip(were_cached).map(decode).collect())
    }
}

impl<T, C: Encode<T> + Decode<T>, K> TypedCache<T, C, K> {
    /// Returns a value, calling `load` if it is missing or does not decode as `T`:
    /// `users.get_with("42", || database.user(42)).await?`. `load` may return a `T` or an `Option<T>`. See
    /// [`Cache::get_with`].
    ///
    /// A value that cannot be stored, such as a NaN as JSON, is returned to the caller that loaded it, and each
    /// waiting caller then loads for itself. Such values are logged and counted in
    /// [`unencodable`](crate::status::NamespaceStats::unencodable).
    ///
    /// # Errors
    /// Fails like [`Cache::get_with`].
    pub async fn get_with<F, L, E>(
        &self,
        key: impl TypedKey<K>,
        load: impl FnOnce() -> F,
    ) -> Result<Option<T>, CacheError>
    where
        F: Future<Output = Result<L, E>>,
        L: Into<Option<T>>,
        E: Display,
    {
        self.get_with_options(key, load, |loaded, _| loaded).await
    }

    /// Like [`get_with`](Self::get_with), for a loader that cannot fail:
    /// `squares.get_or_compute("7", async || 7 * 7).await?`.
    ///
    /// # Errors
    /// Fails like [`Cache::get_or_compute`].
    pub async fn get_or_compute<F: Future<Output: Into<Option<T>>>>(
        &self,
        key: impl TypedKey<K>,
        compute: impl FnOnce() -> F,
    ) -> Result<Option<T>, CacheError> {
        self.get_with(key, || never_failing(compute())).await
    }

    /// Like [`get_with`](Self::get_with), but returns the error of this caller's loader as it is.
    ///
    /// ```
    /// # async fn example(cache: &rumour::Cache) -> Result<(), rumour::LoadError<std::num::ParseIntError>> {
    /// let answer = cache.typed::<u32>("number:").try_get_with("answer", async || "42".parse::<u32>()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails like [`Cache::try_get_with`].
    pub async fn try_get_with<F, L, E>(
        &self,
        key: impl TypedKey<K>,
        load: impl FnOnce() -> F,
    ) -> Result<Option<T>, LoadError<E>>
    where
        F: Future<Output = Result<L, E>>,
        L: Into<Option<T>>,
        E: Display,
    {
        self.try_get_with_options(key, load, |loaded, _| loaded).await
    }

    /// Like [`get_with_options`](Self::get_with_options), but returns the error of this caller's loader as it is.
    ///
    /// ```
    /// # async fn example(cache: &rumour::Cache) -> Result<(), rumour::LoadError<std::num::ParseIntError>> {
    /// let numbers = cache.typed::<u32>("number:");
    /// numbers.try_get_with_options("answer", async || "42".parse::<u32>(), |loaded, _| loaded.tags(["facts"])).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails like [`Cache::try_get_with`].
    pub async fn try_get_with_options<F, L, E>(
        &self,
        key: impl TypedKey<K>,
        load: impl FnOnce() -> F,
        options: impl FnOnce(Loaded, Option<&T>) -> Loaded,
    ) -> Result<Option<T>, LoadError<E>>
    where
        F: Future<Output = Result<L, E>>,
        L: Into<Option<T>>,
        E: Display,
    {
        let mut own = None;
        let loaded = self.get_with_options(key, || keeping_error(load(), &mut own), options).await;
        loaded.map_err(|error| own.map_or(LoadError::Cache(error), LoadError::Loader))
    }

    /// Like [`get_with`](Self::get_with), but `options` receives the loaded value and sets how it is cached:
    /// `users.get_with_options("42", || database.user(42), |loaded, _| loaded.tags(["team:7"])).await?`.
    ///
    /// # Errors
    /// Fails like [`Cache::get_with`].
    pub async fn get_with_options<F, L, E>(
        &self,
        key: impl TypedKey<K>,
        load: impl FnOnce() -> F,
        options: impl FnOnce(Loaded, Option<&T>) -> Loaded,
    ) -> Result<Option<T>, CacheError>
    where
        F: Future<Output = Result<L, E>>,
        L: Into<Option<T>>,
        E: Display,
    {
        let key = self.full(key);
        let present = self.cache.cached(&key).await;
        let plan = self.cache.plan_load(&key, present)?;
        let target = match self.decode_plan(&key, plan).await? {
            Plan::Hit(value) => {
                self.cache.engine.count_lookup(&key, true);
                return Ok(Some(value));
            }
            Plan::Load(target) => target,
        };

        let step = if target.is_shared {
            self.cache.begin_load(&target.key, target.ends_by_ms).await?
        } else {
            self.cache.engine.count_lookup(&key, false);
            Step::Load(self.cache.unshared_load(&key))
        };
        // No `T` is held across an await, so the future is `Send` whether or not `T` is.
        let own = match self.cache.decode_step(&key, step, |key, stored| self.decode_loaded(key, stored)) {
            Step::Found(value) => return Ok(value),
            Step::Load(own) => own,
        };
        self.complete_load(&key, own, load(), options).await
    }

    /// Runs and finishes this caller's load.
    async fn complete_load<L: Into<Option<T>>, E: Display>(
        &self,
        key: &Bytes,
        own: Load,
        load: impl Future<Output = Result<L, E>>,
        options: impl FnOnce(Loaded, Option<&T>) -> Loaded,
    ) -> LoadResult<T> {
        let loaded = match own.run(load).await.map(|value| self.encode_loaded(key, value.into(), options)) {
            Ok(Encoded::Storable(loaded)) => Ok(loaded),
            Ok(Encoded::Unstorable(problem, value)) => {
                own.discard(&problem);
                return Ok(value);
            }
            Err(reason) => Err(reason),
        };
        let stored = own.finish(loaded).await?;
        self.decode_loaded(key, stored)
    }

    fn encode_loaded(
        &self,
        key: &[u8],
        value: Option<T>,
        options: impl FnOnce(Loaded, Option<&T>) -> Loaded,
    ) -> Encoded<T> {
        match value.as_ref().map(|value| self.encode_readable(key, value)).transpose() {
            Ok(stored) => Encoded::Storable(options(stored.into(), value.as_ref())),
            Err(problem) => Encoded::Unstorable(problem, value),
        }
    }

    fn decode_loaded(&self, key: &[u8], stored: Option<Bytes>) -> LoadResult<T> {
        let value = stored.map(|stored| self.decode(key, &stored)).transpose();
        value.map_err(|_| CacheError::LoadFailed { reason: "the value cannot be decoded".to_owned() })
    }

    /// Decodes the cached value of a plan, or plans a load if that fails.
    async fn decode_plan(&self, key: &Bytes, plan: Plan<Bytes>) -> Result<Plan<T>, CacheError> {
        let present = match &plan {
            Plan::Hit(present) | Plan::Load(Target { found: Some(present), .. }) => present,
            Plan::Load(target) => return Ok(Plan::Load(target.clone())),
        };
        let unusable = match (self.decode(key, present), &plan) {
            (Ok(value), Plan::Hit(_)) => return Ok(Plan::Hit(value)),
            (Ok(_), Plan::Load(target)) => return Ok(Plan::Load(target.clone())),
            (Err(unusable), _) => unusable,
        };
        match self.replacement(key, present.clone(), unusable).await {
            Err(error) if self.cache.bypasses(&error) => Ok(Plan::Load(Target::unshared(key.clone()))),
            target => target.map(Plan::Load),
        }
    }

    /// Decides where to load a value whose cached form is unusable.
    async fn replacement(
        &self,
        key: &Bytes,
        present: Bytes,
        unusable: Unusable,
    ) -> Result<Target, CacheError> {
        if unusable == Unusable::TooNew {
            match self.judge_newer(key).await? {
                Newer::Beside(side_key) => {
                    let ends_by_ms = Some(self.cache.engine.now_ms() + GRACE.as_millis() as u64);
                    return Ok(Target { ends_by_ms, ..Target::shared(side_key) });
                }
                Newer::Replace => {}
                Newer::Bypass => return Ok(Target::unshared(key.clone())),
            }
        }
        // `get_with` would treat the undecodable value as a hit. A value that has replaced it meanwhile stays.
        self.cache.update::<bool>(key, Update::DeleteIfEqual(present)).boxed().await?;
        Ok(Target::shared(key.clone()))
    }
}

impl<T, C: Encode<T>, K> TypedCache<T, C, K> {
    /// Sets a value: `users.set("42", &user)?.ttl(ttl).await?`, with the options of [`Cache::set`]. The first `?`
    /// is for the encoding, and nothing is written without the `.await`.
    ///
    /// # Errors
    /// [`CacheError::Unencodable`] if the value cannot be encoded or would be read back as another value, for
    /// instance a NaN as JSON. Nothing is written in that case.
    pub fn set(&self, key: impl TypedKey<K>, value: &T) -> Result<SetRequest<'_>, CacheError> {
        let key = self.full(key);
        let stored = self.encode(&key, value)?;
        Ok(self.cache.set(key, stored))
    }

    /// Sets several values, with the options of [`Cache::set_many`].
    ///
    /// # Errors
    /// Fails like [`set`](Self::set), in which case nothing is written.
    pub fn set_many<'a, Q: TypedKey<K>>(
        &self,
        entries: impl IntoIterator<Item = (Q, &'a T)>,
    ) -> Result<SetManyRequest<'_>, CacheError>
    where
        T: 'a,
    {
        let entry = |(key, value): (Q, &T)| {
            let key = self.full(key);
            self.encode(&key, value).map(|stored| (key, stored))
        };
        Ok(self.cache.set_many(entries.into_iter().map(entry).collect::<Result<Vec<_>, CacheError>>()?))
    }
}
