//! A register that keeps all concurrent values.

use bytes::Bytes;

use super::Cache;
use super::call::{Query, Update};
use crate::engine::Sibling;
use crate::replica::error::CacheError;

/// A multi-value register: one value, or several if nodes have set it at the same time. Use it to merge concurrent writes by your own rules.
///
/// A value has at most [`max_value_size`](crate::NodeBuilder::max_value_size) bytes (8 MiB by default).
///
/// **Concurrent use:** no write is lost. [`get`](Self::get) returns all values that were set concurrently,
/// and the next [`put`](Self::put) replaces the values that the writing node has seen.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = rumour::Node::builder()
/// #     .name("doc").cluster_key(rumour::ClusterKey::generate()?).listen("127.0.0.1:0").start().await?;
/// # let cache = node.cache();
/// let cart = cache.values("cart:7");
/// cart.put("apples").await?;
/// let merged: Vec<u8> = cart.get().await?.concat();
/// cart.put(merged).await?;
/// assert_eq!(cart.get().await?, ["apples"]);
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use = "nothing happens until one of its methods is awaited"]
pub struct Values<'a> {
    pub(super) cache: &'a Cache,
    pub(super) key: Bytes,
}

impl Values<'_> {
    /// Replaces all values that this node has seen with `value`.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn put(&self, value: impl Into<Bytes>) -> Result<(), CacheError> {
        let value = value.into();
        self.cache.engine.limits().check_value(value.len())?;
        self.cache.update::<bool>(&self.key, Update::PutValue(value)).await.map(drop)
    }

    /// Returns all concurrent values, the latest first. The list is empty if the key does not exist.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn get(&self) -> Result<Vec<Bytes>, CacheError> {
        let siblings: Vec<Sibling> = self.cache.query(&self.key, Query::Siblings).await?;
        Ok(siblings.into_iter().map(|(_, value)| value).collect())
    }
}
