//! The keys of a typed cache.

use std::fmt::Display;
use std::marker::PhantomData;
use std::str::{FromStr, from_utf8};

use bytes::Bytes;
use smallvec::SmallVec;

use super::TypedCache;
use crate::api::cache::KeyStream;

/// The default key type of a [`TypedCache`], whose methods then take any text or bytes.
#[derive(Debug)]
pub enum ByteKeys {}

/// An argument that names a key of a [`TypedCache`] with the key type `K`: any text or bytes for [`ByteKeys`],
/// and otherwise a `K` or a `&K`.
pub trait TypedKey<K> {
    /// Calls `read` with the part of the key that follows the prefix.
    fn with_bytes<R>(self, read: impl FnOnce(&[u8]) -> R) -> R;
}

impl<Q: AsRef<[u8]>> TypedKey<ByteKeys> for Q {
    fn with_bytes<R>(self, read: impl FnOnce(&[u8]) -> R) -> R {
        read(self.as_ref())
    }
}

impl<K: Display> TypedKey<K> for K {
    fn with_bytes<R>(self, read: impl FnOnce(&[u8]) -> R) -> R {
        read(self.to_string().as_bytes())
    }
}

impl<K: Display> TypedKey<K> for &K {
    fn with_bytes<R>(self, read: impl FnOnce(&[u8]) -> R) -> R {
        read(self.to_string().as_bytes())
    }
}

impl<T, C, K> TypedCache<T, C, K> {
    /// Sets the type of the keys, such as an integer or an ID. A key is stored as its [`Display`] text.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = rumour::Node::local().await?;
    /// # let cache = node.cache();
    /// let prices = cache.typed::<f64>("price:").keyed_by::<u64>();
    /// prices.set(42, &9.5)?.await?;
    /// assert_eq!(prices.get(42).await?, Some(9.5));
    /// assert_eq!(cache.get("price:42").await?, Some("9.5".into()));
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn keyed_by<Id: Display>(self) -> TypedCache<T, C, Id> {
        let Self { cache, prefix, codec, options, migrations, values, .. } = self;
        TypedCache { cache, prefix, codec, options, migrations, values, keys: PhantomData }
    }

    /// Returns the key with its prefix.
    pub(super) fn full(&self, key: impl TypedKey<K>) -> Bytes {
        key.with_bytes(|key| [&self.prefix, key].concat().into())
    }

    /// Like [`full`](Self::full), but does not allocate for a short key.
    pub(super) fn full_inline(&self, key: impl TypedKey<K>) -> SmallVec<u8, 64> {
        let mut full = SmallVec::from(&self.prefix[..]);
        key.with_bytes(|key| full.extend_from_slice_copy(key));
        full
    }
}

impl<T, C> TypedCache<T, C, ByteKeys> {
    /// Lists the keys without their prefix, whatever their values. See [`Cache::keys`](crate::Cache::keys).
    pub fn keys(&self) -> KeyStream {
        let start = self.prefix.len();
        self.cache.keys(&self.prefix).converted(move |key| key.get(start..).map(Bytes::copy_from_slice))
    }
}

impl<T, C, K: FromStr + Send + 'static> TypedCache<T, C, K> {
    /// Lists the keys that parse as a `K`, whatever their values. See [`Cache::keys`](crate::Cache::keys).
    pub fn keys(&self) -> KeyStream<K> {
        let start = self.prefix.len();
        self.cache
            .keys(&self.prefix)
            .converted(move |key| from_utf8(key.get(start..)?).ok()?.parse::<K>().ok())
    }
}
