//! The sorted set collection.

use std::ops::{Bound, RangeInclusive};

use bytes::Bytes;
use rumour_crdt::{Amount, Fields, Kind, Name, PayloadRef};

use super::access::{edit, edit_growing, read};
use crate::engine::{Edit, Engine, check_name};
use crate::error::CacheError;

/// A set of members ordered by score, stored under one key. Members with equal scores are ordered by name.
///
/// A member has at most [`KEY_BYTES_LIMIT`](crate::values::KEY_BYTES_LIMIT) bytes (64 KiB), and the whole set at most
/// [`PAYLOAD_BYTES_LIMIT`](crate::values::PAYLOAD_BYTES_LIMIT) (256 MiB).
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
    engine: &'a Engine,
    key: Bytes,
}

impl<'a> SortedSet<'a> {
    pub(super) fn new(engine: &'a Engine, key: Bytes) -> Self {
        Self { engine, key }
    }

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
        edit_growing(self.engine, &self.key, Edit::one(Kind::SortedSet, member.len()), |set| {
            set.check_room_for([(member, 0)].into_iter())?;
            set.put(member, PayloadRef::Score(score))
        })
        .await
    }

    /// Adds to the score of a member, starting from zero, and returns the new score as seen by this node.
    /// Fails with [`CacheError::NotFinite`] if the sum would be infinite.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn add(&self, member: impl AsRef<[u8]>, by: f64) -> Result<f64, CacheError> {
        let member = member.as_ref();
        check_name(member.len())?;
        edit_growing(self.engine, &self.key, Edit::one(Kind::SortedSet, member.len()), |set| {
            if !by.is_finite() || !(set.score(member).unwrap_or(0.0) + by).is_finite() {
                return Err(CacheError::NotFinite);
            }
            set.check_room_for([(member, 0)].into_iter())?;
            set.increment(member, Amount::Float(by))?;
            Ok(set.score(member).unwrap_or(by))
        })
        .await
    }

    /// Returns the score of a member, or `None` if there is no such member.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn score(&self, member: impl AsRef<[u8]>) -> Result<Option<f64>, CacheError> {
        let score = read(self.engine, &self.key, Kind::SortedSet, |view| {
            view.element(member.as_ref(), |member| member.score())
        })
        .await?;
        Ok(score.flatten())
    }

    /// Removes a member, and returns whether it was present.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn remove(&self, member: impl AsRef<[u8]>) -> Result<bool, CacheError> {
        let member = member.as_ref();
        edit(self.engine, &self.key, Edit::one(Kind::SortedSet, member.len()), |set| set.remove(member)).await
    }

    /// Returns the members in an inclusive range of ranks, with their scores. The lowest score has rank 0.
    /// Takes time proportional to the end of the range.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn range_by_rank(&self, ranks: RangeInclusive<usize>) -> Result<Vec<(Bytes, f64)>, CacheError> {
        let members = read(self.engine, &self.key, Kind::SortedSet, |view| {
            let order = view.sorted().into_iter().flat_map(|members| members.index().members());
            let wanted = ranks.end().saturating_add(1).saturating_sub(*ranks.start());
            order.skip(*ranks.start()).take(wanted).map(owned).collect()
        })
        .await?;
        Ok(members.unwrap_or_default())
    }

    /// Returns the members in an inclusive range of scores, with their scores.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn range_by_score(&self, scores: RangeInclusive<f64>) -> Result<Vec<(Bytes, f64)>, CacheError> {
        let members = read(self.engine, &self.key, Kind::SortedSet, |view| {
            let min = Bound::Included(*scores.start());
            let max = Bound::Included(*scores.end());
            let order =
                view.sorted().into_iter().flat_map(|members| members.index().members_by_score(min, max));
            order.map(owned).collect()
        })
        .await?;
        Ok(members.unwrap_or_default())
    }

    /// Returns the number of members, or zero if the key does not exist.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn len(&self) -> Result<usize, CacheError> {
        let len = read(self.engine, &self.key, Kind::SortedSet, |view| view.sorted().map_or(0, Fields::len))
            .await?;
        Ok(len.unwrap_or(0))
    }

    /// Returns `true` if the set has no members, including when the key does not exist.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn is_empty(&self) -> Result<bool, CacheError> {
        Ok(self.len().await? == 0)
    }
}

fn owned((score, name): (f64, Name<'_>)) -> (Bytes, f64) {
    (Bytes::copy_from_slice(&name), score)
}
