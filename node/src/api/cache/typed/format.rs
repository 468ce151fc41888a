//! The codec, the options and the schema versions of a typed cache.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;

use super::TypedCache;
use crate::api::codec::envelope::{self, CodecId, Opened, Options, Unusable};
use crate::api::codec::{Compression, Decode, Encode};
use crate::replica::error::CacheError;
use crate::replica::namespace::Counted;

/// Reads the values of one older schema version.
pub(super) struct Migration<T> {
    from: (u32, CodecId),
    /// The codec and the conversion. A closure that returns `T` would require a borrowed `T` to outlive the handle,
    /// which released programs do not ensure.
    parts: Arc<Parts>,
    read: fn(&Parts, &[u8]) -> Option<T>,
}

type Parts = dyn Any + Send + Sync;

impl<T> Clone for Migration<T> {
    fn clone(&self) -> Self {
        Self { from: self.from, parts: self.parts.clone(), read: self.read }
    }
}

impl<T, C, K> TypedCache<T, C, K> {
    /// Sets the [codec](crate::codec). Values of another codec count as undecodable, so give the new codec a new
    /// [version](Self::version) if they are in the cache.
    #[must_use]
    pub fn codec<D>(self, codec: D) -> TypedCache<T, D, K> {
        let Self { cache, prefix, options, migrations, values, keys, .. } = self;
        TypedCache { cache, prefix, options, migrations, codec: Arc::new(codec), values, keys }
    }

    /// Sets the compression of the values that this handle writes.
    #[must_use]
    pub fn compression(self, compression: Compression) -> Self {
        Self { options: Options { compression, ..self.options }, ..self }
    }

    /// Adds a checksum of eight bytes to the values that this handle writes. Readers verify it without a setting.
    ///
    /// ```
    /// # fn example(cache: &rumour::Cache) {
    /// let prices = cache.typed::<u64>("price:").codec(rumour::codec::Bincode).checksum();
    /// # }
    /// ```
    #[must_use]
    pub fn checksum(self) -> Self {
        Self { options: Options { has_checksum: true, ..self.options }, ..self }
    }

    /// Sets the schema version of `T`, which is 0 by default. Raise it when the type changes, so that two releases
    /// of a service can share the cache during a deployment.
    ///
    /// A value of an older version is [migrated](Self::migrate), or else is a miss that a load replaces. A value of a
    /// newer version is a miss too. For five minutes after it was written, [`get_with`](Self::get_with) leaves it
    /// and caches its own value under a second key. Later loads replace it, so that a rollback leaves nothing behind.
    /// [`set`](Self::set) and [`delete`](Self::delete) apply to values of any version.
    ///
    /// The second key ends like `#v1@…`, and appears in listings. In a namespace with a source there is no second
    /// key, so the loader runs each time.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = rumour::Node::local().await?;
    /// # let cache = node.cache();
    /// use rumour::codec::{Bincode, Json};
    ///
    /// let old = cache.typed::<String>("user:");
    /// let new = cache
    ///     .typed::<(String, u32)>("user:")
    ///     .codec(Bincode)
    ///     .version(1)
    ///     .migrate(0, Json, |name: String| (name, 0));
    /// old.set("1", &"ada".to_owned())?.await?;
    /// new.set("2", &("bob".to_owned(), 7))?.await?;
    /// assert_eq!(new.get("1").await?, Some(("ada".to_owned(), 0)));
    /// assert_eq!(old.get("2").await?, None);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn version(self, version: u32) -> Self {
        Self { options: Options { version, ..self.options }, ..self }
    }

    /// Reads values that were written with an older [version](Self::version) and with `codec`, by converting them
    /// with `upgrade`. The stored value stays as it is, so the older release can still read it. Call this once for
    /// each older version.
    #[must_use]
    pub fn migrate<Old, D, U>(mut self, version: u32, codec: D, upgrade: U) -> Self
    where
        D: Decode<Old> + Send + Sync + 'static,
        U: Fn(Old) -> T + Send + Sync + 'static,
    {
        let read = |parts: &Parts, bytes: &[u8]| {
            let (codec, upgrade) = parts.downcast_ref::<(D, U)>()?;
            codec.decode(bytes).ok().map(upgrade)
        };
        self.migrations.push(Migration { from: (version, D::ID), parts: Arc::new((codec, upgrade)), read });
        self
    }
}

impl<T, C: Encode<T>, K> TypedCache<T, C, K> {
    /// Returns the stored form of a value, and counts it if that fails.
    pub(super) fn encode(&self, key: &[u8], value: &T) -> Result<Bytes, CacheError> {
        let encoded =
            self.payload(value).inspect_err(|_| self.cache.engine.count(key, Counted::Unencodable))?;
        Ok(self.seal(key, encoded))
    }

    /// Returns the stored form of a value, unless the codec cannot decode what it has encoded.
    pub(super) fn encode_readable(&self, key: &[u8], value: &T) -> Result<Bytes, CacheError>
    where
        C: Decode<T>,
    {
        let encoded = self.payload(value)?;
        // The codec's error may quote the value, so it must not reach the log.
        let problem = || format!("the codec cannot decode this `{}` again", std::any::type_name::<T>());
        self.codec.decode(&encoded).map_err(|_| CacheError::Unencodable { problem: problem() })?;
        Ok(self.seal(key, encoded))
    }

    fn payload(&self, value: &T) -> Result<Vec<u8>, CacheError> {
        let mut encoded = Vec::with_capacity(128);
        match self.codec.encode(value, &mut encoded) {
            Ok(()) => Ok(encoded),
            Err(error) => Err(CacheError::Unencodable { problem: error.to_string() }),
        }
    }

    fn seal(&self, key: &[u8], encoded: Vec<u8>) -> Bytes {
        let encoded_bytes = encoded.len();
        let (stored, stored_bytes) = envelope::seal(<C as Encode<T>>::ID, self.options, encoded);
        self.cache.engine.count_encoded(key, encoded_bytes, stored_bytes);
        stored.into()
    }
}

impl<T, C: Decode<T>, K> TypedCache<T, C, K> {
    /// Decodes a stored value, and counts it if that fails.
    pub(super) fn decode(&self, key: &[u8], stored: &[u8]) -> Result<T, Unusable> {
        self.decode_uncounted(key, stored).inspect_err(|unusable| self.count_unusable(key, *unusable))
    }

    fn decode_uncounted(&self, key: &[u8], stored: &[u8]) -> Result<T, Unusable> {
        const WRONG_TYPE: Unusable = Unusable::Undecodable("it is not a value of this type");
        let Opened { codec, version, payload } = envelope::open(stored, self.options.version)?;
        if (version, codec) == (self.options.version, C::ID) {
            return self.codec.decode(&payload).map_err(|_| WRONG_TYPE);
        }
        let migration = self.migrations.iter().find(|migration| migration.from == (version, codec));
        let migration =
            migration.ok_or(Unusable::Undecodable("there is no migration for its version and codec"))?;
        let value = (migration.read)(&*migration.parts, &payload).ok_or(WRONG_TYPE)?;
        self.cache.engine.count(key, Counted::Migrated);
        Ok(value)
    }

    #[cold]
    fn count_unusable(&self, key: &[u8], unusable: Unusable) {
        let engine = &self.cache.engine;
        let Unusable::Undecodable(problem) = unusable else { return engine.count(key, Counted::TooNew) };
        engine.count(key, Counted::Undecodable);
        // Log each time the count doubles.
        let (namespace, stats) = engine.namespace(key);
        if stats.undecodable.is_power_of_two() {
            let wanted = std::any::type_name::<T>();
            tracing::warn!(%namespace, wanted, problem, "a cached value cannot be decoded and is treated as missing");
        }
    }
}
