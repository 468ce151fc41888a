//! How a [`TypedCache`](crate::cache::TypedCache) turns values into bytes.
//!
//! [`Json`] is the default, and [`Bincode`] is smaller and faster. For another format, implement [`Encode`] and
//! [`Decode`]:
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let node = rumour::Node::local().await?;
//! use std::net::Ipv4Addr;
//! use rumour::codec::{CodecError, Decode, Encode};
//!
//! struct Octets;
//!
//! impl Encode<Ipv4Addr> for Octets {
//!     fn encode(&self, value: &Ipv4Addr, bytes: &mut Vec<u8>) -> Result<(), CodecError> {
//!         bytes.extend(value.octets());
//!         Ok(())
//!     }
//! }
//!
//! impl Decode<Ipv4Addr> for Octets {
//!     fn decode(&self, bytes: &[u8]) -> Result<Ipv4Addr, CodecError> {
//!         Ok(<[u8; 4]>::try_from(bytes)?.into())
//!     }
//! }
//!
//! let hosts = node.cache().typed::<Ipv4Addr>("host:").codec(Octets);
//! hosts.set("localhost", &Ipv4Addr::LOCALHOST)?.await?;
//! assert_eq!(hosts.get("localhost").await?, Some(Ipv4Addr::LOCALHOST));
//! # Ok(())
//! # }
//! ```

pub(crate) mod envelope;
mod lossless;

use serde::Serialize;
use serde::de::DeserializeOwned;

use envelope::CodecId;

/// The error of a codec. Any error converts into it with `?`.
pub type CodecError = Box<dyn std::error::Error + Send + Sync>;

/// The writing half of a codec. The [module's page](self) has an example.
pub trait Encode<T> {
    #[doc(hidden)]
    const ID: CodecId = CodecId::OTHER;

    /// Appends the encoding of `value` to `bytes`, which is empty.
    ///
    /// # Errors
    /// Any error becomes [`CacheError::Unencodable`](crate::CacheError::Unencodable).
    fn encode(&self, value: &T, bytes: &mut Vec<u8>) -> Result<(), CodecError>;
}

/// The reading half of a codec. The [module's page](self) has an example.
pub trait Decode<T> {
    #[doc(hidden)]
    const ID: CodecId = CodecId::OTHER;

    /// Decodes a value from all of `bytes`, which may be damaged unless they have a checksum.
    ///
    /// # Errors
    /// Any error makes the value a miss. The error is not logged, because it may quote the value.
    fn decode(&self, bytes: &[u8]) -> Result<T, CodecError>;
}

/// JSON, the default. Redis clients and services in other languages can use the values, unless they are
/// compressed or have a checksum or a schema version. Fields with a default can be added to a type at any time.
///
/// Finite floats are read back exactly. NaN and the infinities are refused, because JSON would turn them into
/// `null`.
///
/// Maps whose keys are tuples, structs or collections are refused too. A value that is nested 128 levels deep is a
/// miss. A `Some` around `None`, `()` or `Value::Null` is read back as `None`. This crate enables the feature
/// `float_roundtrip` of `serde_json`.
///
/// ```
/// # fn example(cache: &rumour::Cache) {
/// let names: rumour::cache::TypedCache<String, rumour::codec::Json> = cache.typed("name:");
/// # }
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Json;

impl<T: Serialize> Encode<T> for Json {
    const ID: CodecId = CodecId::JSON;

    fn encode(&self, value: &T, bytes: &mut Vec<u8>) -> Result<(), CodecError> {
        serde_json::to_writer(&mut *bytes, value)?;
        // Everything that JSON loses is written as `null`, so most values need no second pass.
        if memchr::memmem::find(bytes, b"null").is_some() {
            lossless::check_json(value)?;
        }
        Ok(())
    }
}

impl<T: DeserializeOwned> Decode<T> for Json {
    const ID: CodecId = CodecId::JSON;

    fn decode(&self, bytes: &[u8]) -> Result<T, CodecError> {
        Ok(serde_json::from_slice(bytes)?)
    }
}

/// The format of bincode 2 in its standard configuration. It has no field names, so **every change of the type
/// needs a new [schema version](crate::cache::TypedCache::version)**. It cannot hold types that need a
/// self-describing format, such as `serde_json::Value` and untagged enums, and refuses a value with a field that
/// `skip_serializing_if` omits. It keeps every float, including NaN.
///
/// A value with `flatten` is refused, and an internally tagged enum is a miss. **Do not use** `skip_serializing` or
/// `skip_deserializing` alone, or `skip_serializing_if` in a tuple struct, because the bytes may be read as other
/// fields.
///
/// ```
/// # fn example(cache: &rumour::Cache) {
/// let scores = cache.typed::<Vec<u32>>("scores:").codec(rumour::codec::Bincode);
/// # }
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Bincode;

impl<T: Serialize> Encode<T> for Bincode {
    const ID: CodecId = CodecId::BINCODE;

    fn encode(&self, value: &T, bytes: &mut Vec<u8>) -> Result<(), CodecError> {
        lossless::check_bincode(value)?;
        Ok(rumour_transport::codec::encode_onto(bytes, value)?)
    }
}

impl<T: DeserializeOwned> Decode<T> for Bincode {
    const ID: CodecId = CodecId::BINCODE;

    #[inline]
    fn decode(&self, bytes: &[u8]) -> Result<T, CodecError> {
        Ok(rumour_transport::codec::decode_dense(bytes)?)
    }
}

/// The compression of encoded values. A value is stored uncompressed if it has fewer than 128 bytes, or would
/// shrink by less than an eighth. Readers need no setting.
///
/// ```
/// # fn example(cache: &rumour::Cache) {
/// use rumour::codec::Compression;
///
/// let pages = cache.typed::<String>("page:").compression(Compression::Zstd { level: 3 });
/// # }
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// LZ4, which is the fastest.
    Lz4,
    /// Zstandard, which saves more.
    Zstd {
        /// From 1, which is fast, to 22, which saves most. Negative levels are faster still, and 0 means 3.
        level: i32,
    },
}
