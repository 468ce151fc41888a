//! Values with their versions.

use super::Cache;
use super::call::Query;
use crate::engine::VersionedValue;
use crate::replica::error::CacheError;

impl Cache {
    /// Like [`get`](Self::get), with the value's timestamp, writer and vector clock. It never asks a source.
    ///
    /// # Errors
    /// Fails like `get`.
    pub async fn get_versioned(&self, key: impl AsRef<[u8]>) -> Result<Option<VersionedValue>, CacheError> {
        self.get_versioned_as(key.as_ref(), Some).await
    }

    /// A value for which `decode` returns `None` is a miss.
    pub(super) async fn get_versioned_as<T>(
        &self,
        key: &[u8],
        decode: impl FnOnce(bytes::Bytes) -> Option<T>,
    ) -> Result<Option<VersionedValue<T>>, CacheError> {
        let stored: Option<Box<VersionedValue>> = self.query(key, Query::Versioned).await?;
        let found = stored.and_then(|stored| {
            let VersionedValue { value, timestamp, writer, clock } = *stored;
            Some(VersionedValue { value: decode(value)?, timestamp, writer, clock })
        });
        self.engine.count_lookup(key, found.is_some());
        Ok(found)
    }
}
