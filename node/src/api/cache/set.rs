//! The set collection.

use bytes::Bytes;
use rumour_crdt::Kind;

use super::Cache;
use super::call::{Query, Update};
use crate::engine::check_name;
use crate::replica::error::CacheError;

/// A set of distinct members, under one key.
///
/// A member has at most [`KEY_BYTES_LIMIT`](crate::values::KEY_BYTES_LIMIT) bytes (64 KiB), and the whole set at most
/// [`max_collection_size`](crate::NodeBuilder::max_collection_size) (256 MiB by default).
///
/// **Concurrent use:** the set contains the members inserted on any node, and an [`insert`](Self::insert)
/// wins over a concurrent [`remove`](Self::remove) of the same member. Removing the last member deletes the
/// key.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = rumour::Node::builder()
/// #     .name("doc").cluster_key(rumour::ClusterKey::generate()?).listen("127.0.0.1:0").start().await?;
/// # let cache = node.cache();
/// let tags = cache.set_of("tags");
/// assert!(tags.insert("new").await?);
/// assert!(!tags.insert("new").await?);
/// assert!(tags.contains("new").await?);
/// assert_eq!((tags.len().await?, tags.members().await?), (1, vec!["new".into()]));
/// assert!(tags.remove("new").await?);
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use = "nothing happens until one of its methods is awaited"]
pub struct SetOf<'a> {
    pub(super) cache: &'a Cache,
    pub(super) key: Bytes,
}

impl SetOf<'_> {
    /// Inserts a member, and returns whether it is new.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn insert(&self, member: impl AsRef<[u8]>) -> Result<bool, CacheError> {
        let member = member.as_ref();
        check_name(member.len())?;
        self.cache.update(&self.key, Update::Insert(member)).await
    }

    /// Removes a member, and returns whether it was present.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn remove(&self, member: impl AsRef<[u8]>) -> Result<bool, CacheError> {
        self.cache.update(&self.key, Update::Remove(Kind::Set, member.as_ref())).await
    }

    /// Returns whether the set has this member.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn contains(&self, member: impl AsRef<[u8]>) -> Result<bool, CacheError> {
        self.cache.query(&self.key, Query::Contains(member.as_ref())).await
    }

    /// Returns the number of members, or zero if the key does not exist.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn len(&self) -> Result<usize, CacheError> {
        self.cache.query(&self.key, Query::SetLen).await
    }

    /// Returns `true` if the set has no members, including when the key does not exist.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn is_empty(&self) -> Result<bool, CacheError> {
        Ok(self.len().await? == 0)
    }

    /// Returns a copy of all members, in no particular order. Takes time proportional to the size of the set.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn members(&self) -> Result<Vec<Bytes>, CacheError> {
        self.cache.query(&self.key, Query::Members).await
    }
}
