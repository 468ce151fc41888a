//! HyperLogLog, which estimates the number of distinct elements in at most 12 KiB.
//!
//! The hash function, the number of registers and the estimator are those of Redis, so both count alike.
//!
//! A key stores its registers as the fields of a [`HyperLogLog`], one for each block of
//! 256 registers. A reader takes the maximum of a field's concurrent puts. A writer puts that maximum together
//! with its change, so a put never replaces a register that it does not cover.

mod block;
mod estimate;
mod hash;
mod redis_format;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{HyperLogLog, Lattice, Put};
use block::{BLOCK_REGISTERS, Block};
pub use redis_format::InvalidHyperLogLog;

/// The number of hash bits that select a register.
const INDEX_BITS: u32 = 14;
/// The number of hash bits in which a run of zeros is measured.
const RUN_BITS: u32 = u64::BITS - INDEX_BITS;
const REGISTERS: usize = 1 << INDEX_BITS;
const BLOCKS: usize = REGISTERS / BLOCK_REGISTERS;
const _: () = assert!(BLOCKS == HyperLogLog::FIELDS as usize);

/// The registers of a HyperLogLog. Their join counts the union of the elements.
///
/// ```
/// use rumour_crdt::{Lattice, Registers};
///
/// let mut monday = Registers::of(["ada", "bob"]);
/// monday.join(&Registers::of(["bob", "eve"]));
/// assert_eq!(monday.count(), 3);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registers {
    /// A block is `None` exactly if all its registers are zero.
    blocks: [Option<Box<Block>>; BLOCKS],
}

impl Default for Registers {
    fn default() -> Self {
        Self { blocks: [const { None }; BLOCKS] }
    }
}

impl Registers {
    /// Returns the registers that count `elements`.
    pub fn of<E: AsRef<[u8]>>(elements: impl IntoIterator<Item = E>) -> Self {
        let mut registers = Self::default();
        for element in elements {
            let hash = hash::murmur64a(element.as_ref());
            let zeros = (hash >> INDEX_BITS).trailing_zeros().min(RUN_BITS);
            registers.raise(hash as usize % REGISTERS, zeros as u8 + 1);
        }
        registers
    }

    /// Returns the registers that a key stores.
    pub fn stored(stored: HyperLogLog<'_>) -> Self {
        let mut registers = Self::default();
        for (index, puts) in stored.written_fields() {
            let block = joined_block(puts);
            registers.blocks[index] = (block != Block::ZERO).then(|| Box::new(block));
        }
        registers
    }

    fn from_blocks(block: impl Fn(usize) -> Block) -> Self {
        let kept = |index| Some(block(index)).filter(|block| *block != Block::ZERO).map(Box::new);
        Self { blocks: std::array::from_fn(kept) }
    }

    /// Returns the indices and values of the fields to put, so that a `stored` HyperLogLog also counts the
    /// elements of these registers. The result is empty if it already does. If nothing is stored, the result has
    /// at least one field, because a key without fields does not exist.
    pub fn puts(&self, stored: Option<HyperLogLog<'_>>) -> Vec<(u8, Bytes)> {
        let raised = (0..).zip(&self.blocks).filter_map(|(index, block)| {
            let block = block.as_deref()?;
            let mut joined = stored.map_or(Block::ZERO, |stored| joined_block(stored.field(index)));
            joined.join(block).then(|| (index, joined.encode()))
        });
        let mut puts: Vec<_> = raised.collect();
        if puts.is_empty() && stored.is_none() {
            puts.push((0, Block::ZERO.encode()));
        }
        puts
    }

    /// Returns the estimated number of distinct elements. The standard error is 0.81 %.
    pub fn count(&self) -> u64 {
        // Neighbouring registers are often equal, and increments of one counter would wait for each other.
        const LANES: usize = 8;
        let mut lanes = [[0_u32; estimate::VALUES]; LANES];
        for block in self.blocks.iter().flatten() {
            for values in block.0.as_chunks::<LANES>().0.iter().filter(|values| **values != [0; LANES]) {
                for (lane, value) in lanes.iter_mut().zip(values) {
                    lane[usize::from(*value) % estimate::VALUES] += 1;
                }
            }
        }
        let mut histogram: [u32; estimate::VALUES] =
            std::array::from_fn(|value| lanes.iter().map(|lane| lane[value]).sum());
        histogram[0] = REGISTERS as u32 - histogram[1..].iter().sum::<u32>();
        estimate::cardinality(&histogram)
    }

    /// Raises a register to at least `value`, which must fit in six bits.
    fn raise(&mut self, register: usize, value: u8) {
        if value > 0 {
            let block = self.blocks[register / BLOCK_REGISTERS].get_or_insert_with(|| Box::new(Block::ZERO));
            block.raise(register % BLOCK_REGISTERS, value);
        }
    }
}

impl Serialize for Registers {
    /// Writes only the blocks that are in use, so that a few elements take a few bytes.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.puts(None))
    }
}

impl<'de> Deserialize<'de> for Registers {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let puts = BTreeMap::<u8, Bytes>::deserialize(deserializer)?;
        Ok(Self::from_blocks(|index| {
            let mut block = Block::ZERO;
            if let Some(encoded) = puts.get(&(index as u8)) {
                block.join_encoded(encoded);
            }
            block
        }))
    }
}

impl Lattice for Registers {
    fn join(&mut self, other: &Self) -> bool {
        let mut changed = false;
        for (ours, theirs) in self.blocks.iter_mut().zip(&other.blocks) {
            if let Some(theirs) = theirs {
                changed |= ours.get_or_insert_with(|| Box::new(Block::ZERO)).join(theirs);
            }
        }
        changed
    }

    fn equivalent(&self, other: &Self) -> bool {
        self == other
    }
}

/// Returns the maximum of the concurrent puts of one block.
fn joined_block(puts: &[Put<Bytes>]) -> Block {
    let mut block = Block::ZERO;
    puts.iter().for_each(|put| block.join_encoded(&put.value));
    block
}
