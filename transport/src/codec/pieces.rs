//! Encoding and decoding of values that may be larger than a frame. The bytes are held in pieces, so no
//! contiguous buffer is needed and each piece can be freed as soon as it is sent or read.

use std::collections::VecDeque;

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::de::read::Reader;
use bincode::de::{Decode, Decoder, DecoderImpl};
use bincode::enc::write::Writer;
use bincode::error::{DecodeError, EncodeError};
use bincode::serde::Compat;
use bytes::{Buf, Bytes};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::CodecError;

/// Decodes a value that occupies all of `pieces`, which may total at most `LIMIT` bytes.
///
/// # Errors
/// As for [`decode`](super::decode). Never panics, whatever the input.
pub fn decode_pieces<T: DeserializeOwned, const LIMIT: usize>(
    pieces: VecDeque<Bytes>,
) -> Result<T, CodecError> {
    const fn config<const LIMIT: usize>() -> Configuration<LittleEndian, Varint, Limit<LIMIT>> {
        bincode::config::standard().with_limit::<LIMIT>()
    }
    let left: usize = pieces.iter().map(Bytes::len).sum();
    if left > LIMIT {
        return Err(CodecError::TooLarge { limit: LIMIT });
    }
    let mut arrived = Arrived { pieces, left };
    let mut decoder = DecoderImpl::new(&mut arrived, config::<LIMIT>(), ());
    // bincode allocates any claimed length within its limit, so use up the part of the limit that this input
    // cannot need. It counts an integer at its full size, even if the encoding takes one byte.
    let Compat(value) = decoder
        .claim_bytes_read(LIMIT.saturating_sub(left.saturating_mul(size_of::<u128>())))
        .and_then(|()| Compat::<T>::decode(&mut decoder))
        .map_err(|error| CodecError::Decode(error.to_string()))?;
    match arrived.left {
        0 => Ok(value),
        extra => Err(CodecError::Trailing { extra }),
    }
}

/// An encoder that writes values into a sequence of fixed-size pieces. The concatenated pieces equal the
/// output of [`encode`](super::encode) for a tuple of those values.
pub struct Pieces {
    full: VecDeque<Vec<u8>>,
    /// The piece being filled. It may be empty only if it is the first piece.
    last: Vec<u8>,
    piece_bytes: usize,
    /// Free bytes in the last piece, capped by the overall limit.
    room_here: usize,
    /// Bytes that the limit allows in further pieces.
    room_later: usize,
    limit: usize,
    overflowed: bool,
}

impl Pieces {
    /// Creates an encoder with pieces of `piece_bytes` bytes (at least 1) and a total of at most `limit`
    /// bytes. Preallocates `expected` bytes, up to the size of one piece.
    #[must_use]
    pub fn new(piece_bytes: usize, limit: usize, expected: usize) -> Self {
        let piece_bytes = piece_bytes.max(1);
        let room_here = piece_bytes.min(limit);
        Self {
            full: VecDeque::new(),
            last: Vec::with_capacity(expected.min(room_here)),
            piece_bytes,
            room_here,
            room_later: limit - room_here,
            limit,
            overflowed: false,
        }
    }

    /// Appends the encoding of `value`.
    ///
    /// # Errors
    /// Returns [`CodecError::TooLarge`] before buffering more than the limit, or [`CodecError::Encode`] if
    /// serde cannot serialize the value. The encoder is unusable after an error.
    pub fn encode<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), CodecError> {
        let encoded = bincode::serde::encode_into_writer(value, &mut *self, bincode::config::standard());
        self.checked(encoded)
    }

    /// Appends a value that is already [encoded](super::encode_onto).
    ///
    /// # Errors
    /// Returns [`CodecError::TooLarge`] if the limit would be exceeded. The encoder is unusable after an
    /// error.
    pub fn append(&mut self, encoded: &[u8]) -> Result<(), CodecError> {
        let written = self.write(encoded);
        self.checked(written)
    }

    /// Returns the pieces, of which there is at least one. The last may be shorter than the others.
    #[must_use]
    pub fn finish(mut self) -> VecDeque<Vec<u8>> {
        self.full.push_back(self.last);
        self.full
    }

    fn checked(&self, written: Result<(), EncodeError>) -> Result<(), CodecError> {
        written.map_err(|error| {
            if self.overflowed {
                CodecError::TooLarge { limit: self.limit }
            } else {
                CodecError::Encode(error.to_string())
            }
        })
    }

    /// Writes bytes that do not fit in the last piece, starting new pieces as needed.
    #[cold]
    fn write_across(&mut self, mut bytes: &[u8]) -> Result<(), EncodeError> {
        if bytes.len() > self.room_here + self.room_later {
            self.overflowed = true;
            return Err(EncodeError::UnexpectedEnd);
        }
        while bytes.len() > self.room_here {
            let (now, later) = bytes.split_at(self.room_here);
            self.last.extend_from_slice(now);
            self.full.push_back(std::mem::take(&mut self.last));
            self.room_here = self.piece_bytes.min(self.room_later);
            self.room_later -= self.room_here;
            bytes = later;
        }
        self.room_here -= bytes.len();
        self.last.extend_from_slice(bytes);
        Ok(())
    }
}

impl Writer for Pieces {
    /// Most values are written a byte at a time, so nearly all writes take the fast path.
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        if bytes.len() > self.room_here {
            return self.write_across(bytes);
        }
        self.room_here -= bytes.len();
        self.last.extend_from_slice(bytes);
        Ok(())
    }
}

/// A reader over received pieces that frees each piece once it is read.
struct Arrived {
    pieces: VecDeque<Bytes>,
    /// Total number of unread bytes.
    left: usize,
}

impl Reader for Arrived {
    fn read(&mut self, mut to: &mut [u8]) -> Result<(), DecodeError> {
        // Check before writing to `to`, so that the memory for a falsely claimed length is never touched.
        if to.len() > self.left {
            return Err(DecodeError::UnexpectedEnd { additional: to.len() - self.left });
        }
        while !to.is_empty() {
            let here = self.pieces.front().map_or(0, Bytes::len).min(to.len());
            let (now, later) = to.split_at_mut(here);
            if let Some(piece) = self.pieces.front() {
                now.copy_from_slice(&piece[..here]);
            }
            self.consume(here);
            to = later;
        }
        Ok(())
    }

    fn peek_read(&mut self, count: usize) -> Option<&[u8]> {
        self.pieces.front()?.get(..count)
    }

    fn consume(&mut self, count: usize) {
        if let Some(piece) = self.pieces.front_mut() {
            piece.advance(count);
            self.left -= count;
        }
        while self.pieces.front().is_some_and(Bytes::is_empty) {
            self.pieces.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::codec::encode;

    const LIMIT: usize = 4096;

    type Value = (u64, Vec<(Bytes, Option<u64>)>, String);

    fn encode_pieces<T: Serialize>(
        value: &T,
        piece_bytes: usize,
        limit: usize,
    ) -> Result<VecDeque<Vec<u8>>, CodecError> {
        let mut pieces = Pieces::new(piece_bytes, limit, 0);
        pieces.encode(value)?;
        Ok(pieces.finish())
    }

    fn value() -> impl Strategy<Value = Value> {
        let item = (prop::collection::vec(any::<u8>(), 0..64).prop_map(Bytes::from), any::<Option<u64>>());
        (any::<u64>(), prop::collection::vec(item, 0..12), ".{0,40}")
    }

    fn arrived(pieces: VecDeque<Vec<u8>>) -> VecDeque<Bytes> {
        pieces.into_iter().map(Bytes::from).collect()
    }

    #[test]
    fn size_limit_applies_to_encoding_and_decoding() {
        let long = vec![0_u8; LIMIT];
        assert_eq!(encode_pieces(&long, 100, LIMIT), Err(CodecError::TooLarge { limit: LIMIT }));
        let pieces = encode_pieces(&long, 100, 2 * LIMIT).unwrap();
        assert_eq!(
            decode_pieces::<Vec<u8>, LIMIT>(arrived(pieces.clone())),
            Err(CodecError::TooLarge { limit: LIMIT })
        );
        assert_eq!(decode_pieces::<Vec<u8>, { 2 * LIMIT }>(arrived(pieces)), Ok(long));
    }

    #[test]
    fn lengths_that_lie_are_refused() {
        for claimed in [10_u64, 1 << 10, 1 << 24, 1 << 40, u64::MAX] {
            let mut bytes = vec![253];
            bytes.extend_from_slice(&claimed.to_le_bytes());
            let pieces: VecDeque<_> = bytes.chunks(4).map(Bytes::copy_from_slice).collect();
            assert!(decode_pieces::<Vec<u8>, LIMIT>(pieces.clone()).is_err(), "{claimed}");
            assert!(decode_pieces::<Vec<String>, LIMIT>(pieces).is_err(), "{claimed}");
        }
    }

    #[test]
    fn claimed_length_is_not_allocated() {
        const HUGE: usize = usize::MAX / 2;
        let claim = VecDeque::from([encode(&(HUGE / 2)).unwrap()]);
        assert!(decode_pieces::<Bytes, HUGE>(claim).is_err());
        let densest = VecDeque::from([encode(&[0_u128; 32]).unwrap()]);
        assert_eq!(decode_pieces::<[u128; 32], HUGE>(densest), Ok([0; 32]));
    }

    proptest! {
        #[test]
        fn values_round_trip_with_any_piece_size(value in value(), piece_bytes in 1_usize..200) {
            let pieces = encode_pieces(&value, piece_bytes, LIMIT).unwrap();
            prop_assert_eq!(pieces.iter().flatten().copied().collect::<Vec<u8>>(), encode(&value).unwrap().to_vec());
            prop_assert!(pieces.iter().rev().skip(1).all(|piece| piece.len() == piece_bytes));
            prop_assert_eq!(decode_pieces::<Value, LIMIT>(arrived(pieces.clone())).unwrap(), value.clone());
            let mut parts = Pieces::new(piece_bytes, LIMIT, LIMIT);
            parts.encode(&value.0).unwrap();
            parts.append(&encode(&value.1).unwrap()).unwrap();
            parts.encode(&value.2).unwrap();
            prop_assert_eq!(parts.finish(), pieces);
        }

        #[test]
        fn trailing_and_missing_bytes_are_errors(value in value(), piece_bytes in 1_usize..200) {
            let mut pieces = arrived(encode_pieces(&value, piece_bytes, LIMIT).unwrap());
            let mut longer = pieces.clone();
            longer.push_back(Bytes::from_static(b"more"));
            prop_assert_eq!(decode_pieces::<Value, LIMIT>(longer), Err(CodecError::Trailing { extra: 4 }));
            pieces.pop_back();
            prop_assert!(decode_pieces::<Value, LIMIT>(pieces).is_err());
        }

        #[test]
        fn random_pieces_decode_without_panic(
            pieces in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..60), 0..8),
        ) {
            let _ = decode_pieces::<Value, LIMIT>(pieces.into_iter().map(Bytes::from).collect());
        }
    }
}
