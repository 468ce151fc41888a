//! The HyperLogLog, which counts distinct elements.

use bytes::Bytes;
use rumour_crdt::{Lattice, Registers};

use super::access::{change, prepare};
use crate::engine::{Access, Engine, Intent, registers_of};
use crate::error::CacheError;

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
    engine: &'a Engine,
    key: Bytes,
}

impl<'a> HyperLogLog<'a> {
    pub(super) fn new(engine: &'a Engine, key: Bytes) -> Self {
        Self { engine, key }
    }

    /// Adds elements, creating the key if necessary. Returns whether the HyperLogLog changed. It never changes for
    /// an element that it has seen, and changes less often for a new one as it grows.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn add<E: AsRef<[u8]>>(
        &self,
        elements: impl IntoIterator<Item = E>,
    ) -> Result<bool, CacheError> {
        self.join(&Registers::of(elements)).await
    }

    /// Returns the estimated number of distinct elements, or zero if the key does not exist.
    ///
    /// # Errors
    /// [`CacheError::WrongValueType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn count(&self) -> Result<u64, CacheError> {
        Ok(self.registers(&self.key).await?.count())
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
        let mut union = Registers::default();
        for source in sources {
            union.join(&self.registers(source.as_ref()).await?);
        }
        self.join(&union).await
    }

    async fn registers(&self, key: &[u8]) -> Result<Registers, CacheError> {
        let _span = self.engine.span(key, Access::Read);
        self.engine.check_serving()?;
        let _kept = prepare(self.engine, key, Intent::ReadCollection).await?;
        Ok(self.engine.read(key, |view| {
            self.engine.count_lookup(key, view.is_some());
            registers_of(view)
        })?)
    }

    async fn join(&self, added: &Registers) -> Result<bool, CacheError> {
        self.engine.check_memory()?;
        let join = |engine: &Engine| Ok(engine.write(&self.key, |key| key.join_registers(added))??);
        change(self.engine, &self.key, Access::Write, join).await
    }
}
