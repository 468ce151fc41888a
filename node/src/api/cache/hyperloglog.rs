//! The HyperLogLog, which counts distinct elements.

use bytes::Bytes;
use rumour_crdt::{Lattice, Registers};

use super::Cache;
use super::call::{Query, Update};
use crate::replica::error::CacheError;

/// An estimate of the number of distinct elements that were added under one key.
///
/// The standard error is 0.81 %, and the estimate equals that of Redis. The elements themselves are not stored, so
/// they cannot be listed or removed. A value in one of Redis's HyperLogLog formats is accepted as a HyperLogLog.
///
/// **Concurrent use:** the elements added on all nodes are counted, and each only once.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = rumour::Node::local().await?;
/// # let cache = node.cache();
/// let visitors = cache.hyperloglog("visitors");
/// assert!(visitors.add(["ada", "bob"]).await?);
/// assert!(!visitors.add(["ada"]).await?);
/// assert_eq!(visitors.count().await?, 2);
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use = "nothing happens until one of its methods is awaited"]
pub struct HyperLogLog<'a> {
    pub(super) cache: &'a Cache,
    pub(super) key: Bytes,
}

impl HyperLogLog<'_> {
    /// Adds elements, creating the key if necessary. Returns whether the HyperLogLog changed. It never changes for
    /// an element that it has seen, and changes less often for a new one as it grows.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn add<E: AsRef<[u8]>>(
        &self,
        elements: impl IntoIterator<Item = E>,
    ) -> Result<bool, CacheError> {
        self.cache.update(&self.key, Update::Join(Box::new(Registers::of(elements)))).await
    }

    /// Returns the estimated number of distinct elements, or zero if the key does not exist.
    ///
    /// # Errors
    /// [`CacheError::WrongValueType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn count(&self) -> Result<u64, CacheError> {
        self.cache.query(&self.key, Query::Estimate).await
    }

    /// Adds the elements of the HyperLogLogs under the keys `sources`, creating this key if necessary. The sources
    /// are read one after the other, and a missing source has no elements. Returns whether this HyperLogLog changed.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = rumour::Node::local().await?;
    /// # let cache = node.cache();
    /// cache.hyperloglog("monday").add(["ada", "bob"]).await?;
    /// cache.hyperloglog("tuesday").add(["bob", "eve"]).await?;
    /// let week = cache.hyperloglog("week");
    /// week.merge(["monday", "tuesday"]).await?;
    /// assert_eq!(week.count().await?, 3);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The errors of [`count`](Self::count) for a source, and those of [`add`](Self::add).
    pub async fn merge<K: AsRef<[u8]>>(
        &self,
        sources: impl IntoIterator<Item = K>,
    ) -> Result<bool, CacheError> {
        let mut union = Box::<Registers>::default();
        for source in sources {
            let registers: Box<Registers> = self.cache.query(source.as_ref(), Query::Registers).await?;
            union.join(&registers);
        }
        self.cache.update(&self.key, Update::Join(union)).await
    }
}
