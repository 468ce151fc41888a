//! The sorted set collection.

use std::ops::RangeInclusive;

use bytes::Bytes;
use rumour_crdt::Kind;

use super::Cache;
use super::call::{Order, Query, Update};
use crate::engine::check_name;
use crate::replica::error::CacheError;

/// A set of members ordered by score, stored under one key. Members with equal scores are ordered by name.
///
/// A member has at most [`KEY_BYTES_LIMIT`](crate::values::KEY_BYTES_LIMIT) bytes (64 KiB), and the whole set at most
/// [`max_collection_size`](crate::NodeBuilder::max_collection_size) (256 MiB by default).
///
/// **Concurrent use:** changes to different members never conflict. Of two concurrent [`put`](Self::put)s of
/// one member the later wins, a `put` wins over a concurrent [`remove`](Self::remove), and every
/// [`add`](Self::add) counts. Removing the last member deletes the key.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = rumour::Node::builder()
/// #     .name("doc").cluster_key(rumour::ClusterKey::generate()?).listen("127.0.0.1:0").start().await?;
/// # let cache = node.cache();
/// let board = cache.sorted_set("board");
/// board.put("ada", 10.0).await?;
/// assert_eq!(board.add("bob", 2.5).await?, 2.5);
/// assert_eq!(board.score("ada").await?, Some(10.0));
/// assert_eq!(board.range_by_rank(0..=0).await?, [("bob".into(), 2.5)]);
/// assert_eq!(board.range_by_score(5.0..=f64::INFINITY).await?, [("ada".into(), 10.0)]);
/// assert!(board.remove("bob").await?);
/// assert_eq!(board.len().await?, 1);
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use = "nothing happens until one of its methods is awaited"]
pub struct SortedSet<'a> {
    pub(super) cache: &'a Cache,
    pub(super) key: Bytes,
}

impl SortedSet<'_> {
    /// Sets the score of a member, and returns whether the member is new. The score may be infinite. NaN is
    /// rejected with [`CacheError::NotANumber`].
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn put(&self, member: impl AsRef<[u8]>, score: f64) -> Result<bool, CacheError> {
        let member = member.as_ref();
        check_name(member.len())?;
        if score.is_nan() {
            return Err(CacheError::NotANumber);
        }
        self.cache.update(&self.key, Update::PutScore(member, score)).await
    }

    /// Adds to the score of a member, starting from zero, and returns the new score as seen by this node.
    /// Fails with [`CacheError::NotFinite`] if the sum would be infinite.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn add(&self, member: impl AsRef<[u8]>, by: f64) -> Result<f64, CacheError> {
        let member = member.as_ref();
        check_name(member.len())?;
        let score: Option<f64> = self.cache.update(&self.key, Update::AddToScore(member, by)).await?;
        Ok(score.unwrap_or(by))
    }

    /// Returns the score of a member, or `None` if there is no such member.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn score(&self, member: impl AsRef<[u8]>) -> Result<Option<f64>, CacheError> {
        self.cache.query(&self.key, Query::Score(member.as_ref())).await
    }

    /// Removes a member, and returns whether it was present.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn remove(&self, member: impl AsRef<[u8]>) -> Result<bool, CacheError> {
        self.cache.update(&self.key, Update::Remove(Kind::SortedSet, member.as_ref())).await
    }

    /// Returns the members in an inclusive range of ranks, with their scores. The lowest score has rank 0.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn range_by_rank(&self, ranks: RangeInclusive<usize>) -> Result<Vec<(Bytes, f64)>, CacheError> {
        self.cache.query(&self.key, Query::ByRank(ranks, Order::Ascending)).await
    }

    /// Returns the members in an inclusive range of scores, with their scores.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn range_by_score(&self, scores: RangeInclusive<f64>) -> Result<Vec<(Bytes, f64)>, CacheError> {
        self.cache.query(&self.key, Query::ByScore(scores, Order::Ascending)).await
    }

    /// Like [`range_by_rank`](Self::range_by_rank), from the highest score down: `0..=9` is the top ten.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn rev_range_by_rank(
        &self,
        ranks: RangeInclusive<usize>,
    ) -> Result<Vec<(Bytes, f64)>, CacheError> {
        self.cache.query(&self.key, Query::ByRank(ranks, Order::Descending)).await
    }

    /// Like [`range_by_score`](Self::range_by_score), from the highest score down. The range is still `min..=max`.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn rev_range_by_score(
        &self,
        scores: RangeInclusive<f64>,
    ) -> Result<Vec<(Bytes, f64)>, CacheError> {
        self.cache.query(&self.key, Query::ByScore(scores, Order::Descending)).await
    }

    /// Returns the rank of a member, or `None` if there is no such member. The lowest score has rank 0.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn rank(&self, member: impl AsRef<[u8]>) -> Result<Option<usize>, CacheError> {
        self.cache.query(&self.key, Query::Rank(member.as_ref(), Order::Ascending)).await
    }

    /// Like [`rank`](Self::rank), but the highest score has rank 0.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn rev_rank(&self, member: impl AsRef<[u8]>) -> Result<Option<usize>, CacheError> {
        self.cache.query(&self.key, Query::Rank(member.as_ref(), Order::Descending)).await
    }

    /// Returns the number of members, or zero if the key does not exist.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn len(&self) -> Result<usize, CacheError> {
        self.cache.query(&self.key, Query::SortedLen).await
    }

    /// Returns `true` if the set has no members, including when the key does not exist.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn is_empty(&self) -> Result<bool, CacheError> {
        Ok(self.len().await? == 0)
    }
}
