//! A source in memory, for tests.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use super::{BackingStore, BatchResult, Delete, SourceError, Write, WriteMode, WriteStamp};
use crate::base::lock_order::Mutex;

/// A [`BackingStore`] in memory, which stands in for a database in tests. It supports all write modes. Clones
/// share their data, so a test can keep one to inspect it and to make it fail.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use rumour::source::{MemoryStore, Source, SourceError};
/// use rumour::{NamespaceSettings, NodeBuilder};
///
/// let users = MemoryStore::new();
/// users.insert("1", "ada");
/// let node = NodeBuilder::local()
///     .namespace(NamespaceSettings::new("users", "user:"))
///     .source("users", Source::new(users.clone()).write_through())
///     .start()
///     .await?;
/// let cache = node.cache();
/// assert_eq!(cache.get("user:1").await?, Some("ada".into()));
/// cache.set("user:2", "bob").await?;
/// // Write-through reads the value back, which is the second load.
/// assert_eq!((users.get("2"), users.loads()), (Some("bob".into()), 2));
///
/// users.fail_with(Some(SourceError::transient("the database is down")));
/// assert!(cache.get("user:3").await.is_err());
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, Default)]
pub struct MemoryStore(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    rows: BTreeMap<Bytes, Row>,
    loads: u64,
    failure: Option<SourceError>,
}

/// A row without a value is the marker of a delete.
#[derive(Debug, Default)]
struct Row {
    value: Option<Bytes>,
    stamp: Option<WriteStamp>,
}

impl MemoryStore {
    /// Creates an empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a value without telling the cache. Keys do not have the prefix of their namespace.
    pub fn insert(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.0.lock().rows.entry(key.into()).or_default().value = Some(value.into());
    }

    /// Removes a value without telling the cache, and returns it.
    pub fn remove(&self, key: impl AsRef<[u8]>) -> Option<Bytes> {
        self.0.lock().rows.get_mut(key.as_ref())?.value.take()
    }

    /// Returns the value of a key. This does not count as a load.
    #[must_use]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<Bytes> {
        self.0.lock().rows.get(key.as_ref())?.value.clone()
    }

    /// Returns the number of keys that nodes have tried to load.
    #[must_use]
    pub fn loads(&self) -> u64 {
        self.0.lock().loads
    }

    /// Makes all loads and writes by nodes fail with this error, or succeed again.
    pub fn fail_with(&self, failure: Option<SourceError>) {
        self.0.lock().failure = failure;
    }

    fn write<'a>(
        &self,
        writes: impl Iterator<Item = (&'a Bytes, Option<&'a Bytes>, WriteStamp)>,
    ) -> BatchResult {
        let mut state = self.0.lock();
        state.failure.clone().map_or(Ok(()), Err)?;
        let write = |(key, value, stamp): (&Bytes, Option<&Bytes>, WriteStamp)| {
            let row = state.rows.entry(key.clone()).or_default();
            if row.stamp < Some(stamp) {
                *row = Row { value: value.cloned(), stamp: Some(stamp) };
            }
            Ok(())
        };
        Ok(writes.map(write).collect())
    }
}

#[async_trait]
impl BackingStore for MemoryStore {
    async fn load(&self, key: &[u8]) -> Result<Option<Bytes>, SourceError> {
        let mut state = self.0.lock();
        state.loads += 1;
        state.failure.clone().map_or_else(|| Ok(state.rows.get(key).and_then(|row| row.value.clone())), Err)
    }

    async fn store_many(&self, writes: &[Write]) -> BatchResult {
        self.write(writes.iter().map(|write| (&write.key, Some(&write.value), write.stamp)))
    }

    async fn remove_many(&self, deletes: &[Delete]) -> BatchResult {
        self.write(deletes.iter().map(|delete| (&delete.key, None, delete.stamp)))
    }

    async fn purge(&self, below: WriteStamp) -> Result<(), SourceError> {
        self.0.lock().rows.retain(|_, row| row.value.is_some() || row.stamp >= Some(below));
        Ok(())
    }

    async fn check(&self, _: WriteMode) -> Result<(), SourceError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn older_write_does_not_undo_a_delete_until_it_is_purged() {
        let (store, stamp) = (MemoryStore::new(), |number| WriteStamp([number; 24]));
        let write = [Write { key: "a".into(), value: "old".into(), stamp: stamp(1) }];
        store.remove_many(&[Delete { key: "a".into(), stamp: stamp(2) }]).await.unwrap();
        for (below, expected) in [(2, None), (3, Some("old".into()))] {
            store.purge(stamp(below)).await.unwrap();
            assert_eq!(store.store_many(&write).await, Ok(vec![Ok(())]));
            assert_eq!(store.get("a"), expected);
        }
    }
}
