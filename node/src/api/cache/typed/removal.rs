//! Deletes and expiries of typed values.

use std::time::Duration;

use super::{TypedCache, TypedKey};
use crate::replica::error::CacheError;

impl<T, C, K> TypedCache<T, C, K> {
    /// Deletes a value, and returns whether there was one.
    ///
    /// # Errors
    /// Fails like [`Cache::delete`](crate::Cache::delete).
    pub async fn delete(&self, key: impl TypedKey<K>) -> Result<bool, CacheError> {
        self.cache.delete(self.full(key)).await
    }

    /// Deletes several values, and returns how many of them existed.
    ///
    /// # Errors
    /// Fails like [`Cache::delete_many`](crate::Cache::delete_many).
    pub async fn delete_many<Q: TypedKey<K>>(
        &self,
        keys: impl IntoIterator<Item = Q>,
    ) -> Result<usize, CacheError> {
        self.cache.delete_many(keys.into_iter().map(|key| self.full(key))).await
    }

    /// Sets the time-to-live of a value, and returns whether there was one.
    ///
    /// # Errors
    /// Fails like [`Cache::expire`](crate::Cache::expire).
    pub async fn expire(&self, key: impl TypedKey<K>, ttl: Duration) -> Result<bool, CacheError> {
        self.cache.expire(self.full(key), ttl).await
    }
}
