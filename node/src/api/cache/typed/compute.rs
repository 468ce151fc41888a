//! Atomic read-modify-writes of typed values.

use std::future::ready;
use std::time::Duration;

use futures_util::FutureExt;

use super::{TypedCache, TypedKey};
use crate::api::cache::call::Turn;
use crate::api::codec::envelope::Unusable;
use crate::api::codec::{Decode, Encode};
use crate::engine::Access;
use crate::replica::error::CacheError;

const ATTEMPTS_LIMIT: usize = 32;

/// The change that the closure of [`TypedCache::compute`] asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Op<T> {
    /// Stores the value, and keeps the key's expiry. A new key gets the expiry of its namespace.
    Put(T),
    /// Stores the value with this time-to-live.
    PutFor(T, Duration),
    /// Deletes the value.
    Remove,
    /// Changes nothing.
    Keep,
}

/// The result of [`TypedCache::compute`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Computed<T> {
    /// This value was stored.
    Stored(T),
    /// This value was deleted.
    Removed(T),
    /// The key still has this value, or still has none.
    Unchanged(Option<T>),
}

impl<T, C: Encode<T> + Decode<T>, K> TypedCache<T, C, K> {
    /// Atomically replaces a value by the result of `change`, which expires after `ttl`, and returns it:
    /// `visits.update("ada", ttl, |count| count.unwrap_or(0) + 1).await?`. A `ttl` of `None` keeps the expiry.
    /// See [`compute`](Self::compute).
    ///
    /// # Errors
    /// Fails like [`compute`](Self::compute).
    pub async fn update(
        &self,
        key: impl TypedKey<K>,
        ttl: impl Into<Option<Duration>>,
        mut change: impl FnMut(Option<T>) -> T,
    ) -> Result<T, CacheError> {
        let ttl: Option<Duration> = ttl.into();
        let put = move |present: Option<T>| match ttl {
            Some(ttl) => ready(Op::PutFor(change(present), ttl)),
            None => ready(Op::Put(change(present))),
        };
        match self.compute(key, put).await? {
            Computed::Stored(value) => Ok(value),
            Computed::Removed(_) | Computed::Unchanged(_) => unreachable!("a put stores its value"),
        }
    }

    /// Reads a value, and atomically makes the change that `decide` returns for it. The value keeps its tags.
    ///
    /// `decide` may run several times, so it borrows what it uses: write `async |value| …` without `move`. To move an
    /// `Arc` into it, write `move |value| { let shared = shared.clone(); async move { … } }`. If it can fail, use
    /// [`try_compute`](Self::try_compute).
    ///
    /// The key's primary orders these calls under every [route](crate::Route), so none is lost while all nodes are
    /// connected. `decide` runs at this node, and runs again if the value has changed meanwhile. Other calls for the key
    /// wait for it for up to 30 s, so it must not make one itself. It gets `None` for a value that is not cached or does not decode.
    ///
    /// Other nodes wait for the first attempt for about a second, and the call gives up after 32 attempts. Nothing is
    /// loaded from a source, and keys that are written to one are refused.
    ///
    /// ```
    /// use rumour::cache::{Computed, Op};
    ///
    /// async fn reserve(stock: &rumour::TypedCache<u32>) -> Result<bool, rumour::CacheError> {
    ///     let take_one = async |left: Option<u32>| match left {
    ///         Some(left @ 1..) => Op::Put(left - 1),
    ///         _ => Op::Keep,
    ///     };
    ///     Ok(matches!(stock.compute("tea", take_one).await?, Computed::Stored(_)))
    /// }
    /// ```
    ///
    /// # Errors
    /// [`CacheError::NoPrimary`], [`CacheError::Contended`], [`CacheError::UpdateBlocked`],
    /// [`CacheError::NewerValue`], and the errors of a conditional [`set`](Self::set).
    /// After [`CacheError::Unconfirmed`], or if the future is dropped, the change may have been made.
    pub async fn compute<F: Future<Output = Op<T>>>(
        &self,
        key: impl TypedKey<K>,
        mut decide: impl FnMut(Option<T>) -> F,
    ) -> Result<Computed<T>, CacheError> {
        self.try_compute(key, |present| decide(present).map(Ok)).await
    }

    /// Like [`compute`](Self::compute), for a closure that can fail. Its error changes nothing.
    ///
    /// ```
    /// use rumour::cache::Op;
    ///
    /// async fn raise(prices: &rumour::TypedCache<u32>, by: &str) -> Result<(), Box<dyn std::error::Error>> {
    ///     let add = async |price: Option<u32>| Ok(Op::Put(price.unwrap_or(0) + by.parse::<u32>()?));
    ///     prices.try_compute("tea", add).await.map(drop)
    /// }
    /// ```
    ///
    /// # Errors
    /// The error of `decide`, or one of those of `compute`.
    pub async fn try_compute<F: Future<Output = Result<Op<T>, E>>, E: From<CacheError>>(
        &self,
        key: impl TypedKey<K>,
        mut decide: impl FnMut(Option<T>) -> F,
    ) -> Result<Computed<T>, E> {
        let key = self.full(key);
        self.cache.engine.check_call(&key, Access::Write)?;
        let mut turn = Turn::enter(&self.cache, &key).await?;
        for _ in 0..ATTEMPTS_LIMIT {
            let read = turn.read().await?;
            let present = self.decode_for_update(&key, read.as_deref())?;
            let (value, ttl) = match decide(present).await? {
                Op::Put(value) => (Some(value), None),
                Op::PutFor(value, ttl) => (Some(value), Some(ttl)),
                Op::Remove if read.is_some() => (None, None),
                Op::Remove | Op::Keep => {
                    return Ok(Computed::Unchanged(self.decode_for_update(&key, read.as_deref())?));
                }
            };

            let stored = value.as_ref().map(|value| self.encode_readable(&key, value)).transpose()?;
            if !turn.write(read.as_deref(), stored, ttl).await? {
                continue;
            }
            if let Some(value) = value {
                return Ok(Computed::Stored(value));
            }
            let removed = self.decode_for_update(&key, read.as_deref())?;
            return Ok(removed.map_or(Computed::Unchanged(None), Computed::Removed));
        }
        Err(CacheError::Contended.into())
    }

    fn decode_for_update(&self, key: &[u8], stored: Option<&[u8]>) -> Result<Option<T>, CacheError> {
        match stored.map(|stored| self.decode(key, stored)) {
            Some(Ok(value)) => Ok(Some(value)),
            // Starting from nothing would discard the updates of the later release.
            Some(Err(Unusable::TooNew)) => Err(CacheError::NewerValue),
            Some(Err(Unusable::Undecodable(_))) | None => Ok(None),
        }
    }
}
