//! A block of registers, and its two encodings as the value of a field.
//!
//! | length in bytes | encoding |
//! | --- | --- |
//! | 192 | dense: six bits for each register, least significant bit first |
//! | less | sparse: one byte for the index and one for the value of each register that is not zero |

use bytes::Bytes;

pub(super) const BLOCK_REGISTERS: usize = 256;
/// The length of the dense encoding.
pub(super) const DENSE_BYTES: usize = BLOCK_REGISTERS * REGISTER_BITS / 8;
const REGISTER_BITS: usize = 6;
const REGISTER_MASK: u8 = (1 << REGISTER_BITS) - 1;

/// Consecutive registers, each of which fits in six bits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Block(pub(super) [u8; BLOCK_REGISTERS]);

impl Block {
    pub(super) const ZERO: Self = Self([0; BLOCK_REGISTERS]);

    pub(super) fn raise(&mut self, register: usize, value: u8) {
        self.0[register] = self.0[register].max(value & REGISTER_MASK);
    }

    /// Takes the maximum of each register, and returns whether any changed.
    pub(super) fn join(&mut self, other: &Self) -> bool {
        let before = self.clone();
        self.0.iter_mut().zip(&other.0).for_each(|(ours, theirs)| *ours = u8::max(*ours, *theirs));
        *self != before
    }

    /// Joins a block in either encoding. Any bytes are accepted, because a merge cannot refuse a put.
    pub(super) fn join_encoded(&mut self, encoded: &[u8]) {
        if encoded.len() != DENSE_BYTES {
            for [register, value] in encoded.as_chunks().0 {
                self.raise(usize::from(*register), *value);
            }
            return;
        }
        let mut other = Self::ZERO;
        for (registers, packed) in other.0.as_chunks_mut::<8>().0.iter_mut().zip(encoded.as_chunks::<6>().0) {
            *registers = unpack(*packed);
        }
        self.join(&other);
    }

    /// Returns the shorter encoding.
    pub(super) fn encode(&self) -> Bytes {
        // A narrow sum lets each vector instruction count many registers.
        let used: u16 = self.0.iter().map(|value| u16::from(*value > 0)).sum();
        let sparse_bytes = 2 * usize::from(used);
        let mut encoded = Vec::with_capacity(sparse_bytes.min(DENSE_BYTES));
        if sparse_bytes < DENSE_BYTES {
            for (register, value) in self.0.iter().enumerate().filter(|(_, value)| **value > 0) {
                encoded.extend_from_slice(&[register as u8, *value]);
            }
        } else {
            self.write_dense(&mut encoded);
        }
        encoded.into()
    }

    pub(super) fn write_dense(&self, out: &mut Vec<u8>) {
        for registers in self.0.as_chunks::<8>().0 {
            out.extend_from_slice(&pack(*registers));
        }
    }
}

/// Moves eight registers into six bits each, by joining their eighths, quarters and halves.
fn pack(registers: [u8; 8]) -> [u8; 6] {
    let bits = u64::from_le_bytes(registers);
    let bits = (bits & 0x003f_003f_003f_003f) | ((bits >> 2) & 0x0fc0_0fc0_0fc0_0fc0);
    let bits = (bits & 0x0000_0fff_0000_0fff) | ((bits >> 4) & 0x00ff_f000_00ff_f000);
    let bits = (bits & 0x0000_0000_00ff_ffff) | ((bits >> 8) & 0x0000_ffff_ff00_0000);
    let [packed @ .., _, _] = bits.to_le_bytes();
    packed
}

/// Moves eight registers of six bits into a byte each, by separating their halves, quarters and eighths.
fn unpack(packed: [u8; 6]) -> [u8; 8] {
    let mut bytes = [0; 8];
    bytes[..6].copy_from_slice(&packed);
    let bits = u64::from_le_bytes(bytes);
    let bits = (bits & 0x0000_0000_00ff_ffff) | ((bits & 0x0000_ffff_ff00_0000) << 8);
    let bits = (bits & 0x0000_0fff_0000_0fff) | ((bits & 0x00ff_f000_00ff_f000) << 4);
    let bits = (bits & 0x003f_003f_003f_003f) | ((bits & 0x0fc0_0fc0_0fc0_0fc0) << 2);
    bits.to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bit_of_a_register_has_its_place_in_the_dense_encoding() {
        for bit in 0..8 * REGISTER_BITS {
            let mut registers = [0_u8; 8];
            registers[bit / REGISTER_BITS] = 1 << (bit % REGISTER_BITS);
            let mut packed = [0_u8; 6];
            packed[bit / 8] = 1 << (bit % 8);
            assert_eq!(pack(registers), packed);
            assert_eq!(unpack(packed), registers);
        }
    }
}
