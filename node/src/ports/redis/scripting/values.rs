//! Conversions between Lua values, numbers and text, as Lua 5.1 makes them.

use std::fmt::NumBuffer;
use std::io::Write;

use mlua::{Error, Lua, LuaString, MultiValue, Value};

/// The maximum nesting of tables that are converted to or from another format. Conversions are recursive,
/// and must fit on the stack of a thread.
pub(super) const DEPTH_LIMIT: usize = 128;
/// The number of significant digits with which Lua 5.1 converts a number to a string.
pub(super) const LUA_DIGITS: usize = 14;

/// Returns the value if it is a number. Strings are not converted.
pub(super) fn number_of(value: &Value) -> Option<f64> {
    match *value {
        Value::Integer(number) => Some(number as f64),
        Value::Number(number) => Some(number),
        _ => None,
    }
}

/// Truncates a number as C does on x86-64, where a number that is out of range becomes the smallest integer.
pub(super) fn truncate(number: f64) -> i64 {
    if number < i64::MAX as f64 { number as i64 } else { i64::MIN }
}

/// Returns the result of Lua's `type`.
pub(super) fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        other => other.type_name(),
    }
}

/// Appends a number in C's format `%.{digits}g`, for 1 to 17 digits.
pub(super) fn write_number(out: &mut Vec<u8>, number: f64, digits: usize) {
    if number.is_sign_negative() {
        out.push(b'-');
    }
    let number = number.abs();
    if !number.is_finite() {
        return out.extend_from_slice(if number.is_nan() { b"nan" } else { b"inf" });
    }
    let whole = number as u64;
    if whole as f64 == number && whole < 10_u64.pow(digits as u32) {
        return out.extend_from_slice(whole.format_into(&mut NumBuffer::new()).as_bytes());
    }
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let written = if (-4..digits as i32).contains(&exponent) {
        let fixed = format!("{number:.*}", (digits as i32 - 1 - exponent) as usize);
        out.write_all(without_trailing_zeros(&fixed).as_bytes())
    } else {
        write!(out, "{}e{exponent:+03}", without_trailing_zeros(mantissa))
    };
    written.expect("a vector accepts all bytes");
}

fn without_trailing_zeros(digits: &str) -> &str {
    if digits.contains('.') { digits.trim_end_matches('0').trim_end_matches('.') } else { digits }
}

/// The arguments of a library function. Indexes start at zero.
pub(super) struct Arguments<'a> {
    pub(super) lua: &'a Lua,
    pub(super) function: &'static str,
    pub(super) values: MultiValue,
}

impl Arguments<'_> {
    /// Returns the argument unless it is missing or nil.
    pub(super) fn optional(&self, index: usize) -> Option<&Value> {
        self.values.get(index).filter(|value| !value.is_nil())
    }

    /// Returns a number, or converts a string.
    pub(super) fn number(&self, index: usize) -> mlua::Result<f64> {
        let number = match self.values.get(index) {
            Some(text @ Value::String(_)) => self.lua.coerce_number(text.clone())?,
            other => other.and_then(number_of),
        };
        number.ok_or_else(|| self.expected(index, "number"))
    }

    pub(super) fn integer_or(&self, index: usize, default: i64) -> mlua::Result<i64> {
        self.optional(index).map_or(Ok(default), |_| self.number(index).map(truncate))
    }

    /// Returns a string, or converts a number.
    pub(super) fn string(&self, index: usize) -> mlua::Result<LuaString> {
        let value = self.values.get(index);
        if let Some(Value::String(text)) = value {
            return Ok(text.clone());
        }
        let number = value.and_then(number_of).ok_or_else(|| self.expected(index, "string"))?;
        let mut text = Vec::new();
        write_number(&mut text, number, LUA_DIGITS);
        self.lua.create_string(text)
    }

    pub(super) fn invalid(&self, index: usize, reason: &str) -> Error {
        Error::runtime(format!("bad argument #{} to '{}' ({reason})", index + 1, self.function))
    }

    fn expected(&self, index: usize, kind: &str) -> Error {
        let found = self.values.get(index).map_or("no value", type_of);
        self.invalid(index, &format!("{kind} expected, got {found}"))
    }
}
