//! Typed values with their versions.

use super::{TypedCache, TypedKey};
use crate::api::codec::Decode;
use crate::engine::VersionedValue;
use crate::replica::error::CacheError;

impl<T, C: Decode<T>, K> TypedCache<T, C, K> {
    /// Like [`Cache::get_versioned`](crate::Cache::get_versioned). A value that this handle cannot decode is a miss.
    ///
    /// # Errors
    /// Fails like [`get`](Self::get).
    pub async fn get_versioned(
        &self,
        key: impl TypedKey<K>,
    ) -> Result<Option<VersionedValue<T>>, CacheError> {
        let full = self.full(key);
        self.cache.get_versioned_as(&full, |stored| self.decode(&full, &stored).ok()).await
    }
}
