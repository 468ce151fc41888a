//! Slots: the 16384 parts of the key space. Keys map to slots as in Redis Cluster, so that cluster-aware
//! clients compute the same slot.

use crc::{CRC_16_XMODEM, Crc, Table};
use memchr::memchr;

/// The number of slots in the key space.
pub const SLOTS: usize = 16384;
/// Consecutive slots that share a lock in the store.
pub(crate) const SLOTS_PER_SHARD: usize = 64;

/// The CRC with lookup tables for sixteen bytes at a time.
static CRC16: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);

/// Returns the slot of a key: the CRC16-XMODEM of its hash tag, or of the whole key if it has none,
/// modulo 16384.
///
/// The hash tag is the text between the first `{` and the next `}`, unless that text is empty. Source: the
/// Redis Cluster specification, "Hash tags".
///
/// ```
/// assert_eq!(rumour::placement::slot_of(b"123456789"), 0x31C3);
/// assert_eq!(rumour::placement::slot_of(b"{user:1}:name"), rumour::placement::slot_of(b"{user:1}:mail"));
/// ```
#[must_use]
pub fn slot_of(key: &[u8]) -> u16 {
    checksum(hash_tag(key)) % SLOTS as u16
}

/// Computes the same value as `CRC16.checksum` in half the instructions. The `crc` crate's code is not
/// specialized for one algorithm at compile time.
fn checksum(bytes: &[u8]) -> u16 {
    let table = CRC16.table();
    // The CRC starts from zero, so the bytes of an incomplete first block do not depend on each other either.
    let (first, blocks) = bytes.as_rchunks::<16>();
    let sum = |block: &[u8]| {
        block.iter().rev().zip(table).fold(0, |sum, (byte, table)| sum ^ table[usize::from(*byte)])
    };
    blocks.iter().fold(sum(first), |crc: u16, block| {
        let [high, low] = crc.to_be_bytes();
        let mut block = *block;
        block[0] ^= high;
        block[1] ^= low;
        sum(&block)
    })
}

/// Groups consecutive slots for which `value_of` returns equal values. Returns the first slot, last slot and value
/// of each range.
pub(crate) fn group_ranges<T: PartialEq>(value_of: impl Fn(u16) -> T) -> Vec<(u16, u16, T)> {
    let mut rows: Vec<(u16, u16, T)> = Vec::new();
    for slot in 0..SLOTS as u16 {
        let slot_value = value_of(slot);
        match rows.last_mut() {
            Some((_, last, same)) if *same == slot_value => *last = slot,
            _ => rows.push((slot, slot, slot_value)),
        }
    }
    rows
}

/// Returns whether a short key certainly has no `{`. For such keys this is four times as fast as `memchr`.
fn lacks_brace(key: &[u8]) -> bool {
    const ONES: u64 = u64::MAX / 0xff;
    let has_brace = |word: &[u8; 8]| {
        let zero_if_brace = u64::from_ne_bytes(*word) ^ (ONES * u64::from(b'{'));
        zero_if_brace.wrapping_sub(ONES) & !zero_if_brace & (ONES << 7) != 0
    };
    let Some(last) = key.last_chunk().filter(|_| key.len() <= 64) else { return false };
    !has_brace(last) && !key[..key.len() - 1].as_chunks().0.iter().any(has_brace)
}

fn hash_tag(key: &[u8]) -> &[u8] {
    if lacks_brace(key) {
        return key;
    }
    let Some(open) = memchr(b'{', key) else { return key };
    let rest = &key[open + 1..];
    match memchr(b'}', rest) {
        Some(0) | None => key,
        Some(close) => &rest[..close],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_matches_the_crc_crate_for_any_length() {
        let bytes: Vec<u8> = (0..100).map(|byte: u8| byte.wrapping_mul(37)).collect();
        for end in 0..bytes.len() {
            assert_eq!(checksum(&bytes[..end]), CRC16.checksum(&bytes[..end]), "{end} bytes");
        }
    }

    #[test]
    fn ranges_are_maximal_and_cover_every_slot() {
        assert_eq!(group_ranges(|_| ()), [(0, 16383, ())]);
        assert_eq!(group_ranges(|slot| slot / 10_000), [(0, 9_999, 0), (10_000, 16383, 1)]);
        assert_eq!(group_ranges(|slot| slot % 2).len(), SLOTS);
    }

    #[test]
    fn follows_the_redis_cluster_specification() {
        assert_eq!(slot_of(b"foo"), 12182);
        assert_eq!(slot_of(b"{user1000}.following"), slot_of(b"user1000"));
        assert_eq!(slot_of(b"foo{}{bar}"), CRC16.checksum(b"foo{}{bar}") % 16384);
        assert_eq!(slot_of(b"foo{{bar}}zap"), CRC16.checksum(b"{bar") % 16384);
        assert_eq!(slot_of(b"foo{bar}{zap}"), slot_of(b"bar"));
        assert_eq!(slot_of(b"{open"), CRC16.checksum(b"{open") % 16384);
    }

    #[test]
    fn hash_tag_is_found_at_every_position() {
        for (len, at) in (3..80).flat_map(|len| (0..len - 2).map(move |at| (len, at))) {
            let mut key = vec![b'z'; len];
            assert_eq!(hash_tag(&key), key);
            key[at..at + 3].copy_from_slice(b"{a}");
            assert_eq!(hash_tag(&key), b"a", "{len} bytes, at {at}");
        }
    }
}
