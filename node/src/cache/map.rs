//! A map of fields.

use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::{Amount, Kind, Member};

use super::access::{await_room, change, change_expiry, edit, edit_growing, expiry_ms, read};
use crate::engine::{Access, Edit, Engine, Ttl, Writer, check_name, check_value};
use crate::error::CacheError;

/// A map from field names to values, under one key.
///
/// A name has at most [`KEY_BYTES_LIMIT`](crate::values::KEY_BYTES_LIMIT) bytes (64 KiB), a value at most
/// [`VALUE_BYTES_LIMIT`](crate::values::VALUE_BYTES_LIMIT) (8 MiB), and the whole map at most
/// [`PAYLOAD_BYTES_LIMIT`](crate::values::PAYLOAD_BYTES_LIMIT) (256 MiB).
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
    engine: &'a Engine,
    key: Bytes,
}

impl<'a> Map<'a> {
    pub(super) fn new(engine: &'a Engine, key: Bytes) -> Self {
        Self { engine, key }
    }

    /// Sets the value of a field and removes the field's expiry. Returns whether the field is new.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn put(&self, field: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<bool, CacheError> {
        let field = field.as_ref();
        let value = value.into();
        check_name(field.len())?;
        check_value(value.len())?;
        await_room(self.engine).await?;
        let put = |engine: &Engine| engine.put_field(&self.key, field, &value, Some(&value));
        change(self.engine, &self.key, Access::Write, put).await
    }

    /// Returns the value of a field, or `None` if there is no such field. A number is returned as its digits.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn get(&self, field: impl AsRef<[u8]>) -> Result<Option<Bytes>, CacheError> {
        let text = read(self.engine, &self.key, Kind::Map, |view| view.field_text(field.as_ref())).await?;
        Ok(text.flatten())
    }

    /// Removes a field, and returns whether it existed.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn remove(&self, field: impl AsRef<[u8]>) -> Result<bool, CacheError> {
        let field = field.as_ref();
        edit(self.engine, &self.key, Edit::one(Kind::Map, field.len()), |map| map.remove(field)).await
    }

    /// Adds to the integer in a field, which starts at zero, and returns the new total as this node knows it.
    ///
    /// # Errors
    /// See [`CacheError`]: nothing was changed, unless it is [`Unconfirmed`](CacheError::Unconfirmed).
    pub async fn add(&self, field: impl AsRef<[u8]>, by: i64) -> Result<i64, CacheError> {
        let field = field.as_ref();
        check_name(field.len())?;
        edit_growing(self.engine, &self.key, Edit::one(Kind::Map, field.len()), |map| {
            let present = map.integer(field, |text| std::str::from_utf8(text).ok()?.parse().ok());
            let total =
                present.ok_or(CacheError::NotAnInteger)?.checked_add(by).ok_or(CacheError::Overflow)?;
            map.check_room_for([(field, 0)].into_iter())?;
            map.increment(field, Amount::Integer(by))?;
            Ok(total)
        })
        .await
    }

    /// Returns all fields with their values, in no particular order. Copies all names, so the time grows with
    /// the size of the map.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn entries(&self) -> Result<Vec<(Bytes, Bytes)>, CacheError> {
        let entries = read(self.engine, &self.key, Kind::Map, |view| {
            let fields = view.map().into_iter().flat_map(|fields| fields.members(view.now_ms()));
            fields.map(|field| (Bytes::copy_from_slice(&field.name()), field.text())).collect()
        })
        .await?;
        Ok(entries.unwrap_or_default())
    }

    /// Returns the number of fields, or zero if the key does not exist.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn len(&self) -> Result<usize, CacheError> {
        let len = read(self.engine, &self.key, Kind::Map, |view| {
            view.map().map_or(0, |fields| fields.count(view.now_ms()))
        })
        .await?;
        Ok(len.unwrap_or(0))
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
        let field = field.as_ref();
        let at_ms = ttl.map(|ttl| expiry_ms(self.engine, ttl));
        let expire = |key: &mut Writer<'_>| {
            key.expect(Kind::Map)?;
            let text = key.view().and_then(|view| Some(view.map()?.member(field, view.now_ms())?.text()));
            let Some(text) = text else { return Ok(false) };
            let mut fields = key.map()?;
            if !fields.expire_at(field, at_ms) && at_ms.is_some() {
                // The field has only counter increments, and only a value can expire, so store the total as a
                // value.
                fields.put(field, text, at_ms);
            }
            Ok(true)
        };
        change_expiry(self.engine, &self.key, &[field], |engine| engine.write(&self.key, expire)?).await
    }

    /// Returns when a field expires.
    ///
    /// # Errors
    /// [`CacheError::WrongType`], and the errors of [`Cache::get`](crate::Cache::get).
    pub async fn ttl(&self, field: impl AsRef<[u8]>) -> Result<Ttl, CacheError> {
        let end = read(self.engine, &self.key, Kind::Map, |view| {
            view.map()?.member(field.as_ref(), view.now_ms()).map(Member::expires_at_ms)
        })
        .await?;
        Ok(end.flatten().map_or(Ttl::Missing, |end| end.map_or(Ttl::Persistent, Ttl::At)))
    }
}
