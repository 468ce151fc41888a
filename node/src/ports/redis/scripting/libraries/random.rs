//! `math.random` and `math.randomseed`.

use mlua::Error;

use super::{Library, with_state};
use crate::ports::redis::scripting::values::truncate;

/// The generator of POSIX's `lrand48`, so that a script which sets a seed gets the same numbers as in Redis.
pub(super) struct Generator(u64);

impl Generator {
    pub(super) fn new(seed: u32) -> Self {
        Self(u64::from(seed) << 16 | 0x330e)
    }

    /// Returns a number that is at least 0 and less than 1.
    fn next_fraction(&mut self) -> f64 {
        const MAX: u32 = i32::MAX as u32;
        self.0 = self.0.wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & ((1 << 48) - 1);
        f64::from((self.0 >> 17) as u32 % MAX) / f64::from(MAX)
    }
}

pub(super) fn install(math: &Library<'_>) -> mlua::Result<()> {
    math.add("random", |args, _| {
        let fraction = with_state(args.lua, |state| state.random.next_fraction());
        let (low, high) = match args.values.len() {
            0 => return Ok(fraction),
            1 => (1.0, args.number(0)?.trunc()),
            2 => (args.number(0)?.trunc(), args.number(1)?.trunc()),
            _ => return Err(Error::runtime("wrong number of arguments")),
        };
        if low <= high {
            Ok((fraction * (high - low + 1.0)).floor() + low)
        } else {
            Err(args.invalid(args.values.len() - 1, "interval is empty"))
        }
    })?;
    math.add("randomseed", |args, _| {
        let generator = Generator::new(truncate(args.number(0)?) as u32);
        with_state(args.lua, |state| state.random = generator);
        Ok(())
    })
}
