//! `BITCOUNT` and `BITPOS`.

use std::ops::Range;

use super::bits;
use crate::redis::commands::arguments::{integer, string};
use crate::redis::commands::strings::range::clamped;
use crate::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::redis::session::Session;

pub(crate) fn bitcount(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.len() > 5 {
        return Err(CommandError::Syntax);
    }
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
    if args.len() > 6 {
        return Err(CommandError::Syntax);
    }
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
    let words = words.iter().map(|word| u64::from_ne_bytes(*word).count_ones());
    let in_whole: u32 = words.chain(bytes.iter().map(|byte| byte.count_ones())).sum();
    in_whole as usize + head.chain(tail).filter(|offset| bits::get(value, *offset as u64)).count()
}

/// Returns the first offset in `range` that holds `bit`.
fn find(value: &[u8], range: Range<usize>, bit: bool) -> Option<usize> {
    let (head, whole, tail) = split(value, range);
    let other = if bit { 0 } else { u8::MAX };
    let skipped_words = whole.as_chunks::<8>().0.iter().take_while(|word| **word == [other; 8]).count();
    let rest = head.end + skipped_words * 64..tail.end;
    head.chain(rest).find(|offset| bits::get(value, *offset as u64) == bit)
}
