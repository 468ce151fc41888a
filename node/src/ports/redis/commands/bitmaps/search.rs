//! `BITCOUNT` and `BITPOS`.

use std::ops::Range;

use super::bits;
use crate::ports::redis::commands::arguments::{at_most, integer, string};
use crate::ports::redis::commands::strings::range::clamped;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

/// Bits are counted in blocks of eight rows with this many words each. The loop over the columns can be vectorised.
const COLUMNS: usize = 32;
const BLOCK_WORDS: usize = 8 * COLUMNS;

pub(crate) fn bitcount(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    at_most(args, 5)?;
    let start = args.get(2).map_or(Ok(0), integer)?;
    let unit = unit_bits(args.get(4))?;
    let end = args.get(3).map_or(Ok(-1), integer)?;
    let value = session.engine.read(args.at(1), string)?.unwrap_or_default();
    let is_reversed = end < start && start < 0;
    let range = if is_reversed { 0..0 } else { bit_range(&value, start, end, unit) };
    reply.count(bits::pass_over(range.len() / 8, || count_ones(&value, range)));
    Ok(())
}

pub(crate) fn bitpos(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let bit = match integer(args.at(2))? {
        0 => false,
        1 => true,
        _ => return Err(CommandError::Other("The bit argument must be 1 or 0.".to_owned())),
    };
    at_most(args, 6)?;
    let start = args.get(3).map_or(Ok(0), integer)?;
    let unit = unit_bits(args.get(5))?;
    let end = args.get(4).map(integer).transpose()?;
    let Some(value) = session.engine.read(args.at(1), string)? else {
        reply.integer(if bit { -1 } else { 0 });
        return Ok(());
    };
    let range = bit_range(&value, start, end.unwrap_or(-1), unit);
    // Without an explicit end, the string counts as followed by zeros.
    let padding = (!bit && end.is_none() && !range.is_empty()).then_some(range.end);
    match bits::pass_over(range.len() / 8, || find(&value, range, bit)).or(padding) {
        Some(offset) => reply.count(offset),
        None => reply.integer(-1),
    }
    Ok(())
}

/// Parses `BYTE`, which is the default, or `BIT`.
fn unit_bits(argument: Option<&[u8]>) -> Result<usize, CommandError> {
    match argument {
        None => Ok(8),
        Some(unit) if unit.eq_ignore_ascii_case(b"byte") => Ok(8),
        Some(unit) if unit.eq_ignore_ascii_case(b"bit") => Ok(1),
        Some(_) => Err(CommandError::Syntax),
    }
}

/// Returns the offsets of the bits from `start` to `end`, which are counted in units of `unit` bits.
fn bit_range(value: &[u8], start: i64, end: i64, unit: usize) -> Range<usize> {
    let units = clamped(start, end, value.len() * 8 / unit);
    units.start * unit..units.end * unit
}

/// Splits a range of bits into those before its first whole byte, its whole bytes, and the remaining bits.
fn split(value: &[u8], Range { start, end }: Range<usize>) -> (Range<usize>, &[u8], Range<usize>) {
    let whole_start = start.next_multiple_of(8).min(end);
    let whole_end = (end / 8 * 8).max(whole_start);
    (start..whole_start, &value[whole_start / 8..whole_end / 8], whole_end..end)
}

fn count_ones(value: &[u8], range: Range<usize>) -> usize {
    let (head, whole, tail) = split(value, range);
    let (words, bytes) = whole.as_chunks::<8>();
    let (blocks, words) = words.as_chunks::<BLOCK_WORDS>();
    let in_blocks = if blocks.is_empty() { 0 } else { count_in_blocks(blocks) };
    // A plain sum that is as wide as its words compiles to vector instructions.
    let in_words: usize = words.iter().map(|word| u64::from_ne_bytes(*word).count_ones() as usize).sum();
    let in_bytes: usize = bytes.iter().map(|byte| byte.count_ones() as usize).sum();
    let in_bits = head.chain(tail).filter(|offset| bits::get(value, *offset as u64)).count();
    in_blocks + in_words + in_bytes + in_bits
}

/// Adds the rows bit by bit and counts only the carries (Harley-Seal), because a portable build has no instruction
/// that counts bits.
fn count_in_blocks(blocks: &[[[u8; 8]; BLOCK_WORDS]]) -> usize {
    let mut ones = [0_u64; COLUMNS];
    let mut twos = [0_u64; COLUMNS];
    let mut fours = [0_u64; COLUMNS];
    let mut eights = 0_usize;
    for block in blocks {
        for (column, ((one, two), four)) in ones.iter_mut().zip(&mut twos).zip(&mut fours).enumerate() {
            let row = |row: usize| u64::from_ne_bytes(block[row * COLUMNS + column]);
            let upper = add_bits(two, add_bits(one, row(0), row(1)), add_bits(one, row(2), row(3)));
            let lower = add_bits(two, add_bits(one, row(4), row(5)), add_bits(one, row(6), row(7)));
            eights += add_bits(four, upper, lower).count_ones() as usize;
        }
    }
    let count = |words: &[u64]| words.iter().map(|word| word.count_ones() as usize).sum::<usize>();
    8 * eights + 4 * count(&fours) + 2 * count(&twos) + count(&ones)
}

/// Adds each bit of two words to the same bit of `sum`, and returns the carries.
fn add_bits(sum: &mut u64, first: u64, second: u64) -> u64 {
    let odd = first ^ second;
    let carries = (first & second) | (odd & *sum);
    *sum ^= odd;
    carries
}

/// Returns the first offset in `range` that holds `bit`.
fn find(value: &[u8], range: Range<usize>, bit: bool) -> Option<usize> {
    let (head, whole, tail) = split(value, range);
    let other = if bit { 0 } else { u8::MAX };
    // A loop that may end at any word is not vectorised, but the comparison of a block is.
    let mut skipped_bytes = run_bytes::<512>(whole, other);
    skipped_bytes += run_bytes::<8>(&whole[skipped_bytes..], other);
    let rest = head.end + skipped_bytes * 8..tail.end;
    head.chain(rest).find(|offset| bits::get(value, *offset as u64) == bit)
}

/// Returns how often `byte` is repeated at the start of `value`, rounded down to a multiple of `STEP`.
fn run_bytes<const STEP: usize>(value: &[u8], byte: u8) -> usize {
    let run = [byte; STEP];
    STEP * value.as_chunks::<STEP>().0.iter().take_while(|block| **block == run).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_over_several_blocks_equals_a_count_of_each_bit() {
        let value = Vec::from_iter((0..7_000_usize).map(|at| (at * at % 257) as u8));
        for range in [0..56_000_usize, 3..55_997, 0..16_384, 1..16_384] {
            let expected = range.clone().filter(|offset| bits::get(&value, *offset as u64)).count();
            assert_eq!(count_ones(&value, range), expected);
        }
    }

    #[test]
    fn single_bit_is_found_and_counted_at_the_edges_of_words_and_blocks() {
        for offset in [0_usize, 7, 63, 64, 4_095, 4_096, 4_103, 4_104, 8_191, 8_192, 8_790, 8_799] {
            let mut value = [0_u8; 1_100];
            bits::set(&mut value, offset as u64, true);
            let inverted = value.map(|byte| !byte);
            for range in [0..8_800_usize, 3..8_797, 64..4_096] {
                let expected = range.contains(&offset).then_some(offset);
                assert_eq!(find(&value, range.clone(), true), expected);
                assert_eq!(find(&inverted, range.clone(), false), expected);
                let ones = range.len() - usize::from(expected.is_some());
                assert_eq!(count_ones(&inverted, range), ones);
            }
        }
    }
}
