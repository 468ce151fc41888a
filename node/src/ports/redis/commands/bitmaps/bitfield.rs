//! `BITFIELD` and `BITFIELD_RO`, which treat runs of bits as big-endian integers.

use std::ops::Range;

use smallvec::SmallVec;

use super::bits;
use crate::ports::redis::commands::arguments::{integer, string};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply, parse_i64};
use crate::ports::redis::session::Session;

pub(crate) fn bitfield(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let operations = parse(args)?;
    let written = operations.iter().filter(|operation| operation.change.is_some());
    let Some(last) = written.clone().map(|operation| operation.field.offsets().end - 1).max() else {
        return read(session, args.at(1), &operations, reply);
    };
    let written: SmallVec<_, 4> =
        written.map(|operation| bits::bytes_of(operation.field.offsets())).collect();
    session.engine.write(args.at(1), |key| {
        let len = string(key.view())?.map_or(0, |value| value.len());
        bits::edit(key, len, last, &written, |value| {
            reply.array(operations.len());
            for operation in &operations {
                match operation.apply(value) {
                    Some(number) => reply.integer(number),
                    None => reply.null(),
                }
            }
        })
    })?
}

pub(crate) fn bitfield_ro(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let operations = parse(args)?;
    if operations.iter().any(|operation| operation.change.is_some()) {
        return Err(CommandError::Other("BITFIELD_RO only supports the GET subcommand".to_owned()));
    }
    read(session, args.at(1), &operations, reply)
}

/// Returns whether a `BITFIELD` request may change its key. No valid operand looks like one of these words.
pub(crate) fn writes(args: Args<'_>) -> bool {
    args.from(2).any(|word| word.eq_ignore_ascii_case(b"set") || word.eq_ignore_ascii_case(b"incrby"))
}

fn read(session: &Session, key: &[u8], operations: &[Operation], reply: &mut Reply<'_>) -> CommandResult {
    let value = session.engine.read(key, string)?.unwrap_or_default();
    reply.array(operations.len());
    operations.iter().for_each(|operation| reply.integer(operation.field.get(&value)));
    Ok(())
}

fn parse(args: Args<'_>) -> Result<Vec<Operation>, CommandError> {
    let mut operations = Vec::new();
    let mut overflow = Overflow::Wrap;
    let mut at = 2;
    while let Some(word) = args.get(at) {
        let is = |name: &str, operands: usize| {
            at + operands < args.len() && word.eq_ignore_ascii_case(name.as_bytes())
        };
        if is("overflow", 1) {
            overflow = Overflow::parse(args.at(at + 1))?;
            at += 2;
            continue;
        }
        let change: Option<fn(i64) -> Change> = match () {
            () if is("get", 2) => None,
            () if is("set", 3) => Some(Change::Set),
            () if is("incrby", 3) => Some(Change::Add),
            () => return Err(CommandError::Syntax),
        };
        let field = Field::parse(args.at(at + 1), args.at(at + 2))?;
        let change = change.map(|change| integer(args.at(at + 3)).map(change)).transpose()?;
        operations.push(Operation { field, change, overflow });
        at += if change.is_some() { 4 } else { 3 };
    }
    Ok(operations)
}

/// One `GET`, `SET` or `INCRBY`.
#[derive(Debug, Clone, Copy)]
struct Operation {
    field: Field,
    change: Option<Change>,
    overflow: Overflow,
}

#[derive(Debug, Clone, Copy)]
enum Change {
    Set(i64),
    Add(i64),
}

impl Operation {
    /// Executes the operation. Returns the number for the reply, or `None` if it failed with an overflow.
    fn apply(self, value: &mut [u8]) -> Option<i64> {
        let previous = self.field.get(value);
        let Some(change) = self.change else { return Some(previous) };
        let wanted = match change {
            // As in Redis, a negative number is too large for an unsigned field, rather than too small.
            Change::Set(number) if !self.field.is_signed => i128::from(number as u64),
            Change::Set(number) => i128::from(number),
            Change::Add(increment) => i128::from(previous) + i128::from(increment),
        };
        let (min, max) = self.field.limits();
        let number = match self.overflow {
            Overflow::Fail if !(min..=max).contains(&wanted) => return None,
            Overflow::Wrap | Overflow::Fail => wanted,
            Overflow::Saturate => wanted.clamp(min, max),
        };
        self.field.set(value, number);
        Some(if matches!(change, Change::Set(_)) { previous } else { self.field.get(value) })
    }
}

/// The treatment of a number that does not fit its field.
#[derive(Debug, Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

impl Overflow {
    fn parse(argument: &[u8]) -> Result<Self, CommandError> {
        match argument.to_ascii_lowercase().as_slice() {
            b"wrap" => Ok(Self::Wrap),
            b"sat" => Ok(Self::Saturate),
            b"fail" => Ok(Self::Fail),
            _ => Err(CommandError::Other("Invalid OVERFLOW type specified".to_owned())),
        }
    }
}

/// The position and type of an integer within a string.
#[derive(Debug, Clone, Copy)]
struct Field {
    offset: u64,
    width: u32,
    is_signed: bool,
}

impl Field {
    /// Parses a type such as `u8`, and an offset in bits or, after `#`, in fields of that type.
    fn parse(kind: &[u8], offset: &[u8]) -> Result<Self, CommandError> {
        const INVALID_TYPE: &str =
            "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.";
        let (is_signed, width) = match kind.split_first().map(|(sign, width)| (sign, parse_i64(width))) {
            Some((b'i', Some(width @ 1..=64))) => (true, width as u32),
            Some((b'u', Some(width @ 1..=63))) => (false, width as u32),
            _ => return Err(CommandError::Other(INVALID_TYPE.to_owned())),
        };
        let (offset, unit) = offset.strip_prefix(b"#").map_or((offset, 1), |index| (index, width));
        Ok(Self { offset: bits::parse_offset(offset, unit)?, width, is_signed })
    }

    fn offsets(self) -> Range<u64> {
        self.offset..self.offset + u64::from(self.width)
    }

    /// Returns the lowest and the highest number that the field can hold.
    fn limits(self) -> (i128, i128) {
        let numbers = 1_i128 << self.width;
        if self.is_signed { (-numbers / 2, numbers / 2 - 1) } else { (0, numbers - 1) }
    }

    fn get(self, value: &[u8]) -> i64 {
        let sign_extension = if self.is_signed && bits::get(value, self.offset) { -1 } else { 0 };
        self.offsets()
            .fold(sign_extension, |number: i64, offset| (number << 1) | i64::from(bits::get(value, offset)))
    }

    /// Stores the low bits of `number`, so that a number beyond the limits wraps around.
    fn set(self, value: &mut [u8], number: i128) {
        for (shift, offset) in self.offsets().rev().enumerate() {
            bits::set(value, offset, (number >> shift) & 1 == 1);
        }
    }
}
