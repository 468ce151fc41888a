//! The operations that keep their key, for callers that only borrow it.
//!
//! The methods of [`Cache`] cannot accept both: `Into<Bytes>`, which released programs pass on in their own
//! generic code, requires a `&str` to be `'static`.

use std::fmt::Display;

use bytes::Bytes;

use super::locks::{Leader, LockRequest};
use super::register::Register;
use super::{Cache, Counter, HyperLogLog, List, Loaded, Map, SetOf, SetRequest, SortedSet, Values};
use crate::cluster::lock_group::LockError;
use crate::replica::error::{CacheError, LoadError};

/// One key, or the name of a lock or a channel, returned by [`Cache::key`].
///
/// It can also be passed wherever a key, a name or a prefix is expected, as to [`Cache::lock_all`].
#[derive(Debug, Clone)]
#[must_use = "nothing happens until one of its methods is awaited"]
pub struct CacheKey<'a> {
    cache: &'a Cache,
    key: Bytes,
}

impl Cache {
    /// Returns a handle to a key that is given as any text or bytes, borrowed or not.
    ///
    /// ```
    /// async fn example(cache: &rumour::Cache, id: &str) -> Result<(), Box<dyn std::error::Error>> {
    ///     let guard = cache.key(id).lock().await?;
    ///     let text = cache.key(id).get_with(async || std::fs::read(id)).await?;
    ///     Ok(guard.release().await?)
    /// }
    /// ```
    pub fn key(&self, key: impl AsRef<[u8]>) -> CacheKey<'_> {
        CacheKey { cache: self, key: Bytes::copy_from_slice(key.as_ref()) }
    }
}

/// Defines methods that call the method of [`Cache`] with the same name.
macro_rules! forward {
    ($($method:ident($($argument:ident)?) -> $handle:ty),*) => {
        $(#[doc = concat!("Calls [`Cache::", stringify!($method), "`] with this key.")]
        pub fn $method(self $(, $argument: impl Into<Bytes>)?) -> $handle {
            self.cache.$method(self.key $(, $argument)?)
        })*
    };
}

impl<'a> CacheKey<'a> {
    forward! {
        set(value) -> SetRequest<'a>, counter() -> Counter<'a>, set_of() -> SetOf<'a>, map() -> Map<'a>,
        sorted_set() -> SortedSet<'a>, hyperloglog() -> HyperLogLog<'a>, list() -> List<'a>, values() -> Values<'a>,
        lock() -> LockRequest, read_lock() -> LockRequest, write_lock() -> LockRequest, elect(info) -> LockRequest,
        register() -> Register
    }

    /// Calls [`Cache::get_with`] with this key.
    ///
    /// # Errors
    /// Fails like `Cache::get_with`.
    pub async fn get_with<L: Into<Loaded>, E: Display, F: Future<Output = Result<L, E>>>(
        self,
        load: impl FnOnce() -> F,
    ) -> Result<Option<Bytes>, CacheError> {
        self.cache.get_with(self.key, load).await
    }

    /// Calls [`Cache::try_get_with`] with this key.
    ///
    /// # Errors
    /// Fails like `Cache::try_get_with`.
    pub async fn try_get_with<L: Into<Loaded>, E: Display, F: Future<Output = Result<L, E>>>(
        self,
        load: impl FnOnce() -> F,
    ) -> Result<Option<Bytes>, LoadError<E>> {
        self.cache.try_get_with(self.key, load).await
    }

    /// Calls [`Cache::leader`] with this name.
    ///
    /// # Errors
    /// Fails like `Cache::leader`.
    pub async fn leader(self) -> Result<Option<Leader>, LockError> {
        self.cache.leader(self.key).await
    }

    /// Calls [`Cache::publish`] with this channel.
    ///
    /// # Errors
    /// Fails like `Cache::publish`.
    pub async fn publish(self, payload: impl Into<Bytes>) -> Result<usize, CacheError> {
        self.cache.publish(self.key, payload).await
    }
}

impl AsRef<[u8]> for CacheKey<'_> {
    fn as_ref(&self) -> &[u8] {
        &self.key
    }
}

impl From<CacheKey<'_>> for Bytes {
    fn from(key: CacheKey<'_>) -> Self {
        key.key
    }
}
