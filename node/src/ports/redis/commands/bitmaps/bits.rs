//! Bit offsets, and access to the bits of a string.

use std::ops::Range;

use bytes::BytesMut;

use crate::base::worker;
use crate::engine::Writer;
use crate::ports::redis::protocol::{CommandError, CommandResult, parse_i64};

/// The length above which one pass over a string may take a millisecond or more.
const LONG_BYTES: usize = 2 * 1024 * 1024;

/// Parses an offset that is counted in units of `unit` bits. As in Redis, it must be below 2^32 bits.
pub(super) fn parse_offset(argument: &[u8], unit: u32) -> Result<u64, CommandError> {
    let offset = parse_i64(argument).and_then(|offset| u32::try_from(offset).ok()?.checked_mul(unit));
    let invalid = || CommandError::Other("bit offset is not an integer or out of range".to_owned());
    offset.map(u64::from).ok_or_else(invalid)
}

/// Returns the index of the byte that holds a bit.
pub(super) fn byte_of(offset: u64) -> usize {
    usize::try_from(offset / 8).unwrap_or(usize::MAX)
}

/// Returns the indices of the bytes that hold a run of bits.
pub(super) fn bytes_of(offsets: Range<u64>) -> Range<usize> {
    byte_of(offsets.start)..byte_of(offsets.end + 7)
}

fn mask(offset: u64) -> u8 {
    0x80 >> (offset % 8)
}

/// Returns a bit. Bits beyond the end of the string are zero.
pub(super) fn get(value: &[u8], offset: u64) -> bool {
    value.get(byte_of(offset)).is_some_and(|byte| byte & mask(offset) != 0)
}

/// Sets a bit, which must be within the string.
pub(super) fn set(value: &mut [u8], offset: u64, bit: bool) {
    let byte = &mut value[byte_of(offset)];
    *byte = if bit { *byte | mask(offset) } else { *byte & !mask(offset) };
}

/// Changes a string of `len` bytes and keeps its expiry. The string is first padded to include the bit `last`.
/// Only the `written` bytes may change.
pub(super) fn edit(
    key: &mut Writer<'_>,
    len: usize,
    last: u64,
    written: &[Range<usize>],
    change: impl FnOnce(&mut [u8]),
) -> CommandResult {
    let limit = key.limits().configured.value_bytes;
    if byte_of(last) >= limit {
        return Err(CommandError::Other(format!(
            "bit offset is out of range: a string holds at most {} bits; split the bitmap over several keys",
            limit as u64 * 8
        )));
    }
    key.limits().check_value(byte_of(last) + 1)?;
    let padded = len.max(byte_of(last) + 1);
    key.change_value(padded - len, written, |value: &mut BytesMut| {
        value.resize(padded, 0);
        change(&mut value[..]);
    });
    Ok(())
}

/// Runs one pass over `bytes` bytes. During a long pass, the thread's other tasks move to another thread.
pub(super) fn pass_over<R>(bytes: usize, pass: impl FnOnce() -> R) -> R {
    if bytes > LONG_BYTES { worker::occupy(pass) } else { pass() }
}
