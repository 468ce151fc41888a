//! Compact bit-level encoding of numbers and sets.

use super::Malformed;

const SHORT: Malformed = Malformed("is truncated");

/// Writes numbers bit by bit, most significant bit first.
#[derive(Default)]
pub(super) struct BitWriter {
    bytes: Vec<u8>,
    /// Number of unused bits in the last byte.
    free: u32,
}

/// Reads what a [`BitWriter`] wrote.
pub(super) struct BitReader<'a> {
    bytes: &'a [u8],
    /// Number of bits already read from the first byte.
    read: u32,
}

impl BitWriter {
    /// Writes the lowest `bits` bits of `number`.
    pub(super) fn number(&mut self, number: u64, bits: u32) {
        for bit in (0..bits).rev() {
            if self.free == 0 {
                self.bytes.push(0);
                self.free = 8;
            }
            self.free -= 1;
            if let Some(last) = self.bytes.last_mut() {
                *last |= ((number >> bit & 1) as u8) << self.free;
            }
        }
    }

    /// Writes an ascending set of numbers less than `limit`: one bit for whether 0 is a member, then the
    /// lengths of the alternating runs of members and non-members.
    ///
    /// The lengths use Elias gamma coding, which suits sparse sets, nearly full sets and contiguous ranges.
    pub(super) fn set(&mut self, members: &[usize], limit: usize) {
        if limit == 0 {
            return;
        }
        self.number(u64::from(members.first() == Some(&0)), 1);
        let ranges = members.chunk_by(|one, next| one + 1 == *next);
        let ends = ranges.flat_map(|range| [range[0], range[0] + range.len()]);
        let mut last = 0;
        for end in ends.chain([limit]) {
            if end > last {
                let length = (end - last) as u64;
                self.number(0, length.ilog2());
                self.number(length, length.ilog2() + 1);
                last = end;
            }
        }
    }

    /// Returns the bytes, with the last byte padded with zeros.
    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}

impl<'a> BitReader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, read: 0 }
    }

    /// Reads a number of `bits` bits, at most 64.
    pub(super) fn number(&mut self, bits: u32) -> Result<u64, Malformed> {
        let mut number = 0;
        for _ in 0..bits {
            let first = self.bytes.first().ok_or(SHORT)?;
            number = number << 1 | u64::from(first >> (7 - self.read) & 1);
            self.read += 1;
            if self.read == 8 {
                self.bytes = &self.bytes[1..];
                self.read = 0;
            }
        }
        Ok(number)
    }

    /// Reads a set of numbers less than `limit`.
    pub(super) fn set(&mut self, limit: usize) -> Result<Vec<usize>, Malformed> {
        let mut members = Vec::new();
        let mut next = 0;
        let mut inside = limit > 0 && self.number(1)? == 1;
        while next < limit {
            let mut bits = 0;
            while self.number(1)? == 0 && bits <= limit.ilog2() {
                bits += 1;
            }
            let end = next + (1 << bits | self.number(bits)? as usize);
            if end > limit {
                return Err(Malformed("contains a set that is too large"));
            }
            members.extend((next..end).filter(|_| inside));
            next = end;
            inside = !inside;
        }
        Ok(members)
    }

    /// Returns the bytes after the last byte that was read, even partly.
    pub(super) fn rest(self) -> &'a [u8] {
        &self.bytes[usize::from(self.read > 0)..]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn bytes(members: &[usize], limit: usize) -> Vec<u8> {
        let mut bits = BitWriter::default();
        bits.set(members, limit);
        bits.into_bytes()
    }

    proptest! {
        #[test]
        fn sets_and_numbers_round_trip(
            members in prop::collection::btree_set(0..300_usize, 0..300),
            more in 0..5_usize,
            numbers in prop::collection::vec((any::<u64>(), 1..=64_u32), 0..9),
        ) {
            let members: Vec<usize> = members.into_iter().collect();
            let limit = members.last().map_or(0, |last| last + 1) + more;
            let mut bits = BitWriter::default();
            bits.set(&members, limit);
            numbers.iter().for_each(|(number, length)| bits.number(*number, *length));
            let mut bytes = bits.into_bytes();
            bytes.push(9);

            let mut bits = BitReader::new(&bytes);
            prop_assert_eq!(bits.set(limit)?, members);
            for (number, length) in numbers {
                prop_assert_eq!(bits.number(length)?, number & u64::MAX >> (64 - length));
            }
            prop_assert_eq!(bits.rest(), &[9]);
        }
    }

    #[test]
    fn sets_take_few_bytes() {
        let all: Vec<usize> = (0..16_384).collect();
        assert_eq!(bytes(&all, all.len()).len(), 4);
        assert_eq!(bytes(&[], all.len()).len(), 4);
        assert_eq!(bytes(&all[512..1024], all.len()).len(), 9);
        let few: Vec<usize> = all.iter().copied().step_by(100).collect();
        assert!(bytes(&few, all.len()).len() < few.len() * 2);
    }

    #[test]
    fn sets_that_are_too_large_are_refused() {
        let set = bytes(&[0, 5, 6], 100);
        assert!(BitReader::new(&set).set(99).is_err());
        assert!(BitReader::new(&set).set(101).is_err());
        assert!(BitReader::new(&[0; 100]).set(100).is_err());
    }
}
