//! The `bit` library, with the interface of LuaBitOp: operations on signed 32-bit integers.

use super::Library;
use crate::ports::redis::scripting::values::Arguments;

type Binary = fn(i32, i32) -> i32;

pub(super) fn install(bit: &Library<'_>) -> mlua::Result<()> {
    bit.add("tobit", |args, _| bits(args, 0))?;
    bit.add("bnot", |args, _| Ok(!bits(args, 0)?))?;
    bit.add("bswap", |args, _| Ok(bits(args, 0)?.swap_bytes()))?;
    let folds: [(_, Binary); 3] = [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, combine) in folds {
        bit.add(name, move |args, _| {
            (1..args.values.len()).try_fold(bits(args, 0)?, |all, index| Ok(combine(all, bits(args, index)?)))
        })?;
    }
    let shifts: [(_, Binary); 5] = [
        ("lshift", |value, count| value << count),
        ("rshift", |value, count| (value as u32 >> count) as i32),
        ("arshift", |value, count| value >> count),
        ("rol", |value, count| value.rotate_left(count as u32)),
        ("ror", |value, count| value.rotate_right(count as u32)),
    ];
    for (name, shift) in shifts {
        bit.add(name, move |args, _| Ok(shift(bits(args, 0)?, bits(args, 1)? & 31)))?;
    }
    bit.add("tohex", |args, _| {
        let value = bits(args, 0)?;
        let width = if args.values.len() > 1 { bits(args, 1)? } else { 8 };
        let digits = if width < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
        Ok(digits[8 - width.unsigned_abs().min(8) as usize..].to_owned())
    })
}

/// Rounds an argument to an integer and returns its lowest 32 bits.
fn bits(args: &Arguments<'_>, index: usize) -> mlua::Result<i32> {
    /// Adding 2^52 + 2^51 moves the integer part of a number to the lowest bits of its mantissa.
    const SHIFT: f64 = 6_755_399_441_055_744.0;
    Ok((args.number(index)? + SHIFT).to_bits() as i32)
}
