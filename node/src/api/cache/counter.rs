//! The counter type.

use bytes::Bytes;

use super::Cache;
use super::call::{Query, Update};
use crate::replica::error::CacheError;

/// A number that several nodes can increment concurrently without losing updates.
///
/// **Concurrent use:** every addition counts, even during a network partition. A [`reset`](Self::reset), like
/// [`Cache::set`](crate::Cache::set) or [`Cache::delete`](crate::Cache::delete) of the key, starts a new
/// count, and concurrent additions on other nodes may be lost with the old count. Concurrent additions can
/// take the total past the limits of `i64`; reads then return the limit.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = rumour::Node::builder()
/// #     .name("doc").cluster_key(rumour::ClusterKey::generate()?).listen("127.0.0.1:0").start().await?;
/// # let cache = node.cache();
/// cache.counter("hits").add(2).await?;
/// assert_eq!(cache.counter("hits").add(-1).await?, 1);
/// assert_eq!(cache.counter("hits").get().await?, 1);
/// cache.counter("hits").reset().await?;
/// assert_eq!(cache.counter("hits").get().await?, 0);
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use = "nothing happens until one of its methods is awaited"]
pub struct Counter<'a> {
    pub(super) cache: &'a Cache,
    pub(super) key: Bytes,
}

impl Counter<'_> {
    /// Adds to the number, which starts at zero, and returns the new total as this node knows it. The total
    /// may lack additions from other nodes that have not arrived yet.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn add(&self, by: i64) -> Result<i64, CacheError> {
        self.cache.update(&self.key, Update::Add(by)).await
    }

    /// Adds a floating-point number, and returns the new total as this node knows it. [`get`](Self::get)
    /// fails while the total is not an integer; use [`get_float`](Self::get_float) instead.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn add_float(&self, by: f64) -> Result<f64, CacheError> {
        let total: Option<Bytes> = self.cache.update(&self.key, Update::AddFloat(by)).await?;
        total.and_then(|total| number(&total)).ok_or(CacheError::NotANumber)
    }

    /// Returns the number, or zero if the key does not exist.
    ///
    /// # Errors
    /// [`CacheError::NotAnInteger`], [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn get(&self) -> Result<i64, CacheError> {
        let text = self.text().await?;
        text.map_or(Some(0), |text| number(&text)).ok_or(CacheError::NotAnInteger)
    }

    /// Returns the number as a float, or zero if the key does not exist.
    ///
    /// # Errors
    /// [`CacheError::NotANumber`], [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn get_float(&self) -> Result<f64, CacheError> {
        let text = self.text().await?;
        text.map_or(Some(0.0), |text| number(&text)).ok_or(CacheError::NotANumber)
    }

    /// Deletes the number, so that the next addition starts from zero.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn reset(&self) -> Result<(), CacheError> {
        self.cache.update::<bool>(&self.key, Update::Reset).await.map(drop)
    }

    async fn text(&self) -> Result<Option<Bytes>, CacheError> {
        self.cache.query(&self.key, Query::Number).await
    }
}

fn number<N: std::str::FromStr>(text: &[u8]) -> Option<N> {
    std::str::from_utf8(text).ok()?.parse().ok()
}
