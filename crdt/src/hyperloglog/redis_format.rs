//! The strings in which Redis stores HyperLogLogs.
//!
//! A string has a header of 16 bytes: `HYLL`, the encoding, three unused bytes and a cached count. The
//! registers follow, either densely with six bits each, or sparsely as runs of equal values.

use bytes::Bytes;

use super::block::{Block, DENSE_BYTES};
use super::{BLOCKS, REGISTERS, Registers};

const HEADER_BYTES: usize = 16;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// The highest bit of the last byte marks the cached count as outdated, so that Redis computes it.
const DENSE_HEADER: &[u8; HEADER_BYTES] = b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80";

/// The reason that a string is not a HyperLogLog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidHyperLogLog {
    /// The header is missing, or the length does not match it.
    #[error("the string does not have the header and length of a HyperLogLog")]
    Header,
    /// The runs of the sparse encoding do not add up to the number of registers.
    #[error("the registers of the HyperLogLog are damaged")]
    Registers,
}

impl Registers {
    /// Parses a string in either of Redis's encodings. The cached count is ignored.
    pub fn from_redis(text: &[u8]) -> Result<Self, InvalidHyperLogLog> {
        match text.split_first_chunk::<HEADER_BYTES>() {
            Some(([b'H', b'Y', b'L', b'L', DENSE, ..], body)) if body.len() == BLOCKS * DENSE_BYTES => {
                Ok(Self::from_dense(body))
            }
            Some(([b'H', b'Y', b'L', b'L', SPARSE, ..], body)) => {
                Self::from_sparse(body).ok_or(InvalidHyperLogLog::Registers)
            }
            _ => Err(InvalidHyperLogLog::Header),
        }
    }

    /// Returns the string in Redis's dense encoding, which has 12,304 bytes.
    pub fn to_redis(&self) -> Bytes {
        let mut text = Vec::with_capacity(HEADER_BYTES + BLOCKS * DENSE_BYTES);
        text.extend_from_slice(DENSE_HEADER);
        for block in &self.blocks {
            block.as_deref().unwrap_or(&Block::ZERO).write_dense(&mut text);
        }
        text.into()
    }

    fn from_dense(body: &[u8]) -> Self {
        Self::from_blocks(|index| {
            let mut block = Block::ZERO;
            block.join_encoded(&body[index * DENSE_BYTES..][..DENSE_BYTES]);
            block
        })
    }

    fn from_sparse(body: &[u8]) -> Option<Self> {
        let mut registers = Self::default();
        let mut start = 0;
        let mut bytes = body.iter().copied();
        while let Some(byte) = bytes.next() {
            // The highest two bits select a short run of zeros, a long run of zeros or a run of another value.
            let (value, further) = match byte >> 6 {
                0 => (0, usize::from(byte)),
                1 => (0, usize::from(u16::from_be_bytes([byte & 0x3f, bytes.next()?]))),
                _ => ((byte >> 2 & 0x1f) + 1, usize::from(byte & 0x03)),
            };
            let end = Some(start + 1 + further).filter(|end| *end <= REGISTERS)?;
            (start..end).for_each(|register| registers.raise(register, value));
            start = end;
        }
        (start == REGISTERS).then_some(registers)
    }
}
