//! Variable-length integers (LEB128) for in-memory formats.

/// Appends a number in one to ten bytes.
#[inline]
pub fn put(out: &mut Vec<u8>, number: u64) {
    write(number, |byte| out.push(byte));
}

/// Passes the bytes that [`put`] would append to `byte`.
#[inline]
pub fn write(mut number: u64, mut byte: impl FnMut(u8)) {
    while number >= 0x80 {
        byte(number as u8 | 0x80);
        number >>= 7;
    }
    byte(number as u8);
}

/// Takes a number that [`put`] wrote from the front of `from`. Other bytes give an unspecified number.
#[inline]
pub fn take(from: &mut &[u8]) -> u64 {
    let mut number = 0;
    let mut shift = 0;
    while let Some((&byte, rest)) = from.split_first() {
        *from = rest;
        number |= u64::from(byte & 0x7f).wrapping_shl(shift);
        if byte < 0x80 {
            break;
        }
        shift = shift.wrapping_add(7);
    }
    number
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
