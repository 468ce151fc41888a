//! A map of fields.

use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::Kind;

use super::Cache;
use super::access::ttl_of;
use super::call::{Query, Update};
use crate::engine::{Ttl, check_name};
use crate::replica::error::CacheError;

/// A map from field names to values, under one key.
///
/// A name has at most [`KEY_BYTES_LIMIT`](crate::values::KEY_BYTES_LIMIT) bytes (64 KiB), a value at most
/// [`max_value_size`](crate::NodeBuilder::max_value_size) (8 MiB by default), and the whole map at most
/// [`max_collection_size`](crate::NodeBuilder::max_collection_size) (256 MiB by default).
///
/// **Concurrent use:** changes to different fields never conflict. Of two concurrent [`put`](Self::put)s of
/// one field the later wins, a `put` wins over a concurrent [`remove`](Self::remove), and every
/// [`add`](Self::add) counts. Removing the last field deletes the key.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = rumour::Node::builder()
/// #     .name("doc").cluster_key(rumour::ClusterKey::generate()?).listen("127.0.0.1:0").start().await?;
/// # let cache = node.cache();
/// use std::time::Duration;
///
/// let user = cache.map("user:42");
/// assert!(user.put("name", "ada").await?);
/// assert_eq!(user.add("logins", 2).await?, 2);
/// user.expire("name", Some(Duration::from_secs(60))).await?;
/// assert_eq!(user.get("name").await?, Some("ada".into()));
/// assert_eq!(user.entries().await?.len(), 2);
/// assert!(user.remove("logins").await?);
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use = "nothing happens until one of its methods is awaited"]
pub struct Map<'a> {
    pub(super) cache: &'a Cache,
    pub(super) key: Bytes,
}

impl Map<'_> {
    /// Sets the value of a field and removes the field's expiry. Returns whether the field is new.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn put(&self, field: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<bool, CacheError> {
        let field = field.as_ref();
        let value = value.into();
        check_name(field.len())?;
        self.cache.engine.limits().check_value(value.len())?;
        self.cache.update(&self.key, Update::PutField(field, value)).await
    }

    /// Returns the value of a field, or `None` if there is no such field. A number is returned as its digits.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn get(&self, field: impl AsRef<[u8]>) -> Result<Option<Bytes>, CacheError> {
        self.cache.query(&self.key, Query::Field(field.as_ref())).await
    }

    /// Removes a field, and returns whether it existed.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn remove(&self, field: impl AsRef<[u8]>) -> Result<bool, CacheError> {
        self.cache.update(&self.key, Update::Remove(Kind::Map, field.as_ref())).await
    }

    /// Adds to the integer in a field, which starts at zero, and returns the new total as this node knows it.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn add(&self, field: impl AsRef<[u8]>, by: i64) -> Result<i64, CacheError> {
        let field = field.as_ref();
        check_name(field.len())?;
        self.cache.update(&self.key, Update::AddToField(field, by)).await
    }

    /// Returns all fields with their values, in no particular order. Copies all names, so the time grows with
    /// the size of the map.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn entries(&self) -> Result<Vec<(Bytes, Bytes)>, CacheError> {
        self.cache.query(&self.key, Query::Entries).await
    }

    /// Returns the number of fields, or zero if the key does not exist.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn len(&self) -> Result<usize, CacheError> {
        self.cache.query(&self.key, Query::MapLen).await
    }

    /// Returns whether the map has no fields, which includes a key that does not exist.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn is_empty(&self) -> Result<bool, CacheError> {
        Ok(self.len().await? == 0)
    }

    /// Sets a field to expire after `ttl`, in whole milliseconds from now, or removes its expiry if `ttl` is
    /// `None`. Returns whether the field exists.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn expire(&self, field: impl AsRef<[u8]>, ttl: Option<Duration>) -> Result<bool, CacheError> {
        self.cache.update(&self.key, Update::ExpireField(field.as_ref(), ttl)).await
    }

    /// Returns when a field expires.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn ttl(&self, field: impl AsRef<[u8]>) -> Result<Ttl, CacheError> {
        self.cache.query(&self.key, Query::FieldExpiry(field.as_ref())).await.map(ttl_of)
    }
}
