//! Time units and expiry conditions shared by `EXPIRE`, `HEXPIRE` and `SET`.

use crate::engine::Engine;
use crate::ports::redis::commands::arguments::text;
use crate::ports::redis::protocol::{Args, CommandError};

/// The latest time at which a field may expire, in milliseconds since the Unix epoch, as in Redis.
const FIELD_EXPIRY_MS_LIMIT: i64 = ((1 << 48) - 2) >> 2;

/// The unit and origin of an expiry argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TimeUnit {
    /// The length of one unit.
    milliseconds: i64,
    /// Whether the time counts from now rather than from the Unix epoch.
    relative: bool,
}

impl TimeUnit {
    pub(crate) const SECONDS: Self = Self { milliseconds: 1000, relative: true };
    pub(crate) const MILLISECONDS: Self = Self { milliseconds: 1, relative: true };
    pub(crate) const UNIX_SECONDS: Self = Self { milliseconds: 1000, relative: false };
    pub(crate) const UNIX_MILLISECONDS: Self = Self { milliseconds: 1, relative: false };

    /// Converts `value` to a time of the engine, which may be negative. Returns `None` on
    /// overflow.
    pub(crate) fn resolve(self, value: i64, engine: &Engine) -> Option<i64> {
        let milliseconds = value.checked_mul(self.milliseconds)?;
        let base_ms = if self.relative { engine.now_ms() } else { engine.lead_ms() };
        milliseconds.checked_add_unsigned(base_ms)
    }

    /// Like `resolve`, but fails if `value` is negative or too large for a field of a hash.
    pub(crate) fn resolve_for_field(
        self,
        value: i64,
        engine: &Engine,
        command: &'static str,
    ) -> Result<u64, CommandError> {
        let at_ms = self.resolve(value, engine).filter(|at_ms| value >= 0 && *at_ms <= FIELD_EXPIRY_MS_LIMIT);
        at_ms.and_then(|at_ms| u64::try_from(at_ms).ok()).ok_or(CommandError::ExpireTime { command })
    }

    /// Like `resolve`, but fails unless `value` is positive, as `SET` requires.
    pub(crate) fn resolve_positive(
        self,
        value: i64,
        engine: &Engine,
        command: &'static str,
    ) -> Result<u64, CommandError> {
        let at_ms = (value > 0).then(|| self.resolve(value, engine)).flatten();
        at_ms.and_then(|at_ms| u64::try_from(at_ms).ok()).ok_or(CommandError::ExpireTime { command })
    }
}

/// The condition under which `EXPIRE` takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ExpireCondition {
    /// `NX`: only if the key has no expiry.
    absent: bool,
    /// `XX`: only if the key has an expiry.
    present: bool,
    /// `GT`: only if the new expiry is later. No expiry counts as the latest.
    later: bool,
    /// `LT`: only if the new expiry is earlier.
    earlier: bool,
}

impl ExpireCondition {
    /// Parses `NX`, `XX`, `GT` or `LT`. Returns `None` for any other word.
    pub(crate) fn option(word: &[u8]) -> Option<Self> {
        let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        let condition = Self { absent: is("nx"), present: is("xx"), later: is("gt"), earlier: is("lt") };
        (condition != Self::default()).then_some(condition)
    }

    /// Parses the conditions, starting at the fourth argument.
    pub(crate) fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        let mut condition = Self::default();
        for word in args.from(3) {
            let option = Self::option(word).ok_or_else(|| CommandError::UnsupportedOption(text(word)))?;
            condition.absent |= option.absent;
            condition.present |= option.present;
            condition.later |= option.later;
            condition.earlier |= option.earlier;
        }
        if condition.absent && (condition.present || condition.later || condition.earlier) {
            return Err(CommandError::ExpireNxWithOthers);
        }
        if condition.later && condition.earlier {
            return Err(CommandError::ExpireGtWithLt);
        }
        Ok(condition)
    }

    /// Returns whether an expiry at `at_ms` may replace the current expiry.
    pub(crate) fn holds(self, present_ms: Option<u64>, at_ms: u64) -> bool {
        match present_ms {
            None => !self.present && !self.later,
            Some(present_ms) => {
                !self.absent && (!self.later || at_ms > present_ms) && (!self.earlier || at_ms < present_ms)
            }
        }
    }
}
