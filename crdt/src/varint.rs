//! Variable-length integers (LEB128), as `unsigned-varint` codes them.
//!
//! Most numbers take one byte, and the library has no short path for them, so these functions add one.

use unsigned_varint::{decode, encode};

/// The number of bytes that the largest number takes.
const BYTES_MAX: usize = 10;

/// Appends a number in one to ten bytes.
#[inline]
pub fn put(out: &mut Vec<u8>, number: u64) {
    if number < 0x80 { out.push(number as u8) } else { put_long(out, number) }
}

/// Encodes in place, which takes half as many instructions as a copy from a buffer.
#[inline(never)]
fn put_long(out: &mut Vec<u8>, number: u64) {
    let at = out.len();
    // Callers that reserve an exact size must not get a larger allocation.
    if out.capacity() - at < BYTES_MAX {
        return put_near_capacity(out, number);
    }
    out.extend_from_slice(&[0; BYTES_MAX]);
    let room = out[at..].first_chunk_mut().expect("the room was just added");
    let len = encode::u64(number, room).len();
    out.truncate(at + len);
}

#[cold]
#[inline(never)]
fn put_near_capacity(out: &mut Vec<u8>, number: u64) {
    write(number, |byte| out.push(byte));
}

/// Passes the bytes that [`put`] would append to `byte`.
#[inline]
pub fn write(number: u64, mut byte: impl FnMut(u8)) {
    if number < 0x80 {
        byte(number as u8);
    } else {
        encode::u64(number, &mut encode::u64_buffer()).iter().copied().for_each(byte);
    }
}

/// Takes a number that [`put`] wrote from the front of `from`. Returns `None` if it is truncated, padded or longer
/// than ten bytes.
#[inline]
pub fn try_take(from: &mut &[u8]) -> Option<u64> {
    let (number, len) = match *from {
        [byte @ ..0x80, ..] => (u64::from(*byte), 1),
        bytes => read_long(bytes),
    };
    *from = from.get(len..)?;
    Some(number)
}

/// Takes a number that [`put`] wrote from the front of `from`. Where [`try_take`] fails, this consumes all bytes and
/// returns 0.
#[inline(always)]
pub fn take(from: &mut &[u8]) -> u64 {
    if let [byte @ ..0x80, rest @ ..] = *from {
        *from = rest;
        return u64::from(*byte);
    }
    let (number, len) = read_long(from);
    *from = from.get(len..).unwrap_or_default();
    number
}

/// Returns a number and its length, or zero and a length that exceeds `bytes`. The caller's position stays in
/// registers, because its address is not passed on.
#[inline(never)]
fn read_long(bytes: &[u8]) -> (u64, usize) {
    decode::u64(bytes).map_or((0, usize::MAX), |(number, rest)| (number, bytes.len() - rest.len()))
}

/// Maps a two's-complement number to one that is small if the magnitude is small.
#[inline]
pub const fn zigzag(number: u64) -> u64 {
    number << 1 ^ (number.cast_signed() >> 63).cast_unsigned()
}

/// The inverse of [`zigzag`].
#[inline]
pub const fn unzigzag(number: u64) -> u64 {
    number >> 1 ^ (number & 1).wrapping_neg()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_every_length_round_trip_with_any_spare_capacity() {
        for number in (0..64).flat_map(|bits| [1 << bits, u64::MAX >> bits]).chain([0]) {
            let mut written = vec![9];
            write(number, |byte| written.push(byte));
            for capacity in [written.len(), 32] {
                let mut out = Vec::with_capacity(capacity);
                out.push(9);
                put(&mut out, number);
                assert_eq!(out, written);
                assert_eq!(out.capacity(), capacity);
            }
            written.push(7);
            let mut rest = &written[1..];
            assert_eq!(take(&mut rest), number);
            assert_eq!(rest, [7]);
        }
    }

    #[test]
    fn low_bits_come_first() {
        let mut out = Vec::new();
        put(&mut out, 624_485);
        assert_eq!(out, [0xe5, 0x8e, 0x26]);
    }

    #[test]
    fn invalid_number_consumes_all_bytes() {
        let invalid: [&[u8]; 4] = [&[], &[0x80], &[0x81, 0, 7], &[0xff; 12]];
        for mut bytes in invalid {
            assert_eq!(try_take(&mut bytes), None);
            assert_eq!(take(&mut bytes), 0);
            assert!(bytes.is_empty());
        }
    }
}
