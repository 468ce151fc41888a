//! Serialization of all values sent between nodes.
//!
//! The codec is bincode 2. No other module refers to bincode, so a new protocol version can replace it. This
//! module does not decide what is sent or when.
//!
//! Serialized types must not contain collections of zero-sized elements, because a large length alone would
//! keep the decoder busy. They also must not nest without bound, which would overflow the stack.

use crate::frame::MAX_BODY_BYTES;
use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::enc::write::Writer;
use bincode::error::EncodeError;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

mod pieces;

pub use pieces::{Pieces, decode_pieces};

/// A value could not be encoded or decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CodecError {
    /// The encoded value does not fit in a frame. Send less data at a time.
    #[error("the value takes more than {limit} bytes: send less at a time")]
    TooLarge {
        /// The limit in bytes.
        limit: usize,
    },
    /// The value cannot be encoded at all.
    #[error("cannot encode: {0}")]
    Encode(String),
    /// The bytes are not a valid encoding of the type.
    #[error("cannot decode: {0}")]
    Decode(String),
    /// Extra bytes follow the encoded value.
    #[error("{extra} bytes follow the value")]
    Trailing {
        /// The number of extra bytes.
        extra: usize,
    },
}

/// The bincode configuration. Its limit also bounds what a length prefix can make the decoder allocate.
const CONFIG: Configuration<LittleEndian, Varint, Limit<MAX_BODY_BYTES>> =
    bincode::config::standard().with_limit::<MAX_BODY_BYTES>();

/// Encodes `value` in at most [`MAX_BODY_BYTES`] bytes.
///
/// # Errors
/// Returns [`CodecError::TooLarge`] before buffering more than the limit, or [`CodecError::Encode`] if serde
/// cannot serialize the value.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Bytes, CodecError> {
    let mut bytes = Vec::new();
    encode_onto(&mut bytes, value)?;
    Ok(Bytes::from(bytes))
}

/// Appends the encoding of `value` to `bytes`, up to a total length of [`MAX_BODY_BYTES`].
///
/// # Errors
/// As for [`encode`]. Part of the value may have been written.
pub fn encode_onto<T: Serialize + ?Sized>(bytes: &mut Vec<u8>, value: &T) -> Result<(), CodecError> {
    let mut body = Body { bytes, full: false };
    match bincode::serde::encode_into_writer(value, &mut body, CONFIG) {
        Ok(()) => Ok(()),
        Err(_) if body.full => Err(CodecError::TooLarge { limit: MAX_BODY_BYTES }),
        Err(error) => Err(CodecError::Encode(error.to_string())),
    }
}

/// Decodes a value that occupies all of `bytes`.
///
/// # Errors
/// Returns an error for invalid input. Decoding never panics, and allocates at most a small multiple of the
/// input size plus one megabyte.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    if bytes.len() > MAX_BODY_BYTES {
        return Err(CodecError::TooLarge { limit: MAX_BODY_BYTES });
    }
    decode_with(bytes, CONFIG)
}

/// Like [`decode`], but accepts everything that [`encode`] produces. The limit of `decode` counts each integer at its full
/// width, so it refuses millions of small ones.
///
/// # Errors
/// Returns an error for invalid input.
pub fn decode_dense<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    const WIDEST_INTEGER: usize = size_of::<u128>();
    if (MAX_BODY_BYTES / WIDEST_INTEGER..=MAX_BODY_BYTES).contains(&bytes.len()) {
        decode_with(bytes, CONFIG.with_limit::<{ MAX_BODY_BYTES * WIDEST_INTEGER }>())
    } else {
        decode(bytes)
    }
}

fn decode_with<T: DeserializeOwned>(
    bytes: &[u8],
    config: impl bincode::config::Config,
) -> Result<T, CodecError> {
    let (value, consumed) = bincode::serde::decode_from_slice(bytes, config)
        .map_err(|error| CodecError::Decode(error.to_string()))?;
    match bytes.len() - consumed {
        0 => Ok(value),
        extra => Err(CodecError::Trailing { extra }),
    }
}

/// Decodes the value at the start of `bytes` and advances the slice past it. The value may borrow from the
/// input.
///
/// # Errors
/// As for [`decode`]. `bytes` is left unchanged.
pub fn decode_next<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> Result<T, CodecError> {
    let (value, consumed) = bincode::serde::borrow_decode_from_slice(bytes, CONFIG)
        .map_err(|error| CodecError::Decode(error.to_string()))?;
    *bytes = &bytes[consumed..];
    Ok(value)
}

/// The maximum size of a value that is sent in several frames.
const LARGE_BYTES_LIMIT: usize = 1 << 30;

/// Like [`encode`], for a value of up to 1 GiB, which the caller sends in several frames.
///
/// # Errors
/// As for [`encode`].
pub fn encode_large<T: Serialize>(value: &T) -> Result<Bytes, CodecError> {
    let mut pieces = Pieces::new(LARGE_BYTES_LIMIT, LARGE_BYTES_LIMIT, 0);
    pieces.encode(value)?;
    Ok(pieces.finish().pop_front().unwrap_or_default().into())
}

/// Decodes the output of [`encode_large`]. The value may borrow from the input.
///
/// # Errors
/// As for [`decode_next`].
pub fn decode_large<'a, T: Deserialize<'a>>(mut bytes: &'a [u8]) -> Result<T, CodecError> {
    // A false length in a short input must not cause a large allocation.
    if bytes.len() <= MAX_BODY_BYTES / 2 {
        return decode_next(&mut bytes);
    }
    let decoded = bincode::serde::borrow_decode_from_slice(bytes, CONFIG.with_limit::<LARGE_BYTES_LIMIT>());
    decoded.map(|(value, _)| value).map_err(|error| CodecError::Decode(error.to_string()))
}

/// A writer that enforces the size limit, because bincode's own limit does not apply to encoding.
struct Body<'a> {
    bytes: &'a mut Vec<u8>,
    full: bool,
}

impl Writer for Body<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        if bytes.len() > MAX_BODY_BYTES - self.bytes.len() {
            self.full = true;
            return Err(EncodeError::UnexpectedEnd);
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde::Deserialize;
    use std::collections::BTreeMap;

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    enum Message {
        Empty,
        Batch { seq: u64, items: Vec<(Bytes, Option<u64>)> },
        Table(BTreeMap<u64, String>),
        Names(Vec<crate::NodeId>),
    }

    fn message() -> impl Strategy<Value = Message> {
        let item = (prop::collection::vec(any::<u8>(), 0..64).prop_map(Bytes::from), any::<Option<u64>>());
        let batch = (any::<u64>(), prop::collection::vec(item, 0..8));
        prop_oneof![
            Just(Message::Empty),
            batch.prop_map(|(seq, items)| Message::Batch { seq, items }),
            prop::collection::btree_map(any::<u64>(), ".{0,12}", 0..8).prop_map(Message::Table),
        ]
    }

    #[test]
    fn lengths_that_lie_are_refused() {
        for claimed in [10_u64, 1 << 20, 1 << 24, 1 << 32, 1 << 40, u64::MAX] {
            let mut bytes = vec![253];
            bytes.extend_from_slice(&claimed.to_le_bytes());
            assert!(decode::<Vec<u8>>(&bytes).is_err(), "{claimed}");
            assert!(decode::<Bytes>(&bytes).is_err(), "{claimed}");
            assert!(decode::<Vec<String>>(&bytes).is_err(), "{claimed}");
            assert!(decode::<Vec<[u64; 16]>>(&bytes).is_err(), "{claimed}");
        }
    }

    #[test]
    fn size_limit_applies_to_encoding_and_decoding() {
        assert_eq!(encode(&vec![0_u8; MAX_BODY_BYTES]), Err(CodecError::TooLarge { limit: MAX_BODY_BYTES }));
        assert!(encode(&vec![0_u8; MAX_BODY_BYTES - 16]).is_ok());
        let long = vec![0_u8; MAX_BODY_BYTES + 1];
        assert_eq!(decode::<Vec<u8>>(&long), Err(CodecError::TooLarge { limit: MAX_BODY_BYTES }));
    }

    #[test]
    fn node_names_are_validated_when_decoded() {
        let bytes = encode(&vec!["Not A Name"]).unwrap();
        assert!(decode::<Vec<crate::NodeId>>(&bytes).is_err());
    }

    proptest! {
        #[test]
        fn values_round_trip(value in message()) {
            let bytes = encode(&value).unwrap();
            prop_assert_eq!(decode::<Message>(&bytes).unwrap(), value);
        }

        #[test]
        fn trailing_and_missing_bytes_are_errors(value in message(), extra in 1_usize..20, cut in any::<prop::sample::Index>()) {
            let bytes = encode(&value).unwrap();
            let mut longer = bytes.to_vec();
            longer.resize(bytes.len() + extra, 0);
            prop_assert_eq!(decode::<Message>(&longer), Err(CodecError::Trailing { extra }));
            prop_assert!(decode::<Message>(&bytes[..cut.index(bytes.len())]).is_err());
        }

        #[test]
        fn random_bytes_decode_without_panic(bytes in prop::collection::vec(any::<u8>(), 0..512)) {
            let _ = decode::<Message>(&bytes);
            let _ = decode::<Vec<Message>>(&bytes);
        }

        #[test]
        fn corrupted_messages_decode_without_panic(value in message(), at in any::<prop::sample::Index>(), flip in 1_u8..) {
            let mut bytes = encode(&value).unwrap().to_vec();
            let at = at.index(bytes.len());
            bytes[at] ^= flip;
            let _ = decode::<Message>(&bytes);
        }
    }
}
