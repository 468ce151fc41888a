//! Argument parsing and validation shared by all command groups.

use std::time::Duration;

use bytes::Bytes;

use crate::base::database::DATABASES;
use crate::engine::{View, check_name};
use crate::ports::redis::protocol::{Args, CommandError, parse_f64, parse_i64};

/// Parses an integer argument.
pub(crate) fn integer(argument: &[u8]) -> Result<i64, CommandError> {
    parse_i64(argument).ok_or(CommandError::NotAnInteger)
}

/// Parses a database index.
pub(crate) fn database_index(argument: &[u8]) -> Result<u8, CommandError> {
    let index = i32::try_from(integer(argument)?).map_err(|_| CommandError::NotA32BitInteger)?;
    u8::try_from(index).ok().filter(|index| *index < DATABASES).ok_or(CommandError::DatabaseIndex)
}

/// Parses a floating-point argument. As in Redis, infinities are accepted and NaN is not.
pub(crate) fn float(argument: &[u8]) -> Result<f64, CommandError> {
    let number = std::str::from_utf8(argument).ok().and_then(|text| text.parse::<f64>().ok());
    number.filter(|number| !number.is_nan()).ok_or(CommandError::NotAFloat)
}

/// Parses a number of elements whose sign selects a mode, such as a direction.
pub(crate) fn element_count(argument: &[u8]) -> Result<i64, CommandError> {
    match integer(argument)? {
        i64::MIN => Err(CommandError::NotA64BitCount),
        count => Ok(count),
    }
}

/// Parses the number of elements to remove.
pub(crate) fn positive_count(argument: &[u8]) -> Result<usize, CommandError> {
    parse_i64(argument).and_then(|count| usize::try_from(count).ok()).ok_or(CommandError::NotPositive)
}

/// Parses a timeout in milliseconds. Zero means no limit.
pub(crate) fn timeout_ms(argument: &[u8]) -> Result<Option<Duration>, CommandError> {
    // Redis refuses a timeout that overflows when it is added to the Unix time, which is below 2^42 ms.
    const MILLIS_MAX: i64 = i64::MAX - (1 << 42);
    match parse_i64(argument).ok_or(CommandError::TimeoutNotAnInteger)? {
        ..0 => Err(CommandError::NegativeTimeout),
        0 => Ok(None),
        millis @ 1..=MILLIS_MAX => Ok(Some(Duration::from_millis(millis.unsigned_abs()))),
        _ => Err(CommandError::TimeoutOutOfRange),
    }
}

/// Parses the timeout of a blocking command, in seconds. Zero means no limit.
pub(crate) fn blocking_timeout(argument: &[u8]) -> Result<Option<Duration>, CommandError> {
    let seconds = parse_f64(argument).ok_or(CommandError::TimeoutNotAFloat)?;
    match (seconds * 1000.0).ceil() {
        millis if millis < 0.0 => Err(CommandError::NegativeTimeout),
        millis if millis >= i64::MAX as f64 => Err(CommandError::TimeoutOutOfRange),
        millis => Ok((millis > 0.0).then(|| Duration::from_millis(millis as u64))),
    }
}

/// Checks that the name of an element to be written is not too long.
pub(crate) fn name(argument: &[u8]) -> Result<&[u8], CommandError> {
    check_name(argument.len())?;
    Ok(argument)
}

/// Converts an argument to text, for quoting in an error message.
pub(crate) fn text(argument: &[u8]) -> String {
    String::from_utf8_lossy(argument).into_owned()
}

/// Copies a value or a name. A slice of the read buffer would keep that whole buffer in memory.
pub(crate) fn owned(value: &[u8]) -> Bytes {
    Bytes::copy_from_slice(value)
}

/// Returns the value of a key that must be a string.
pub(crate) fn string(view: Option<View<'_>>) -> Result<Option<Bytes>, CommandError> {
    view.map(|view| view.text().ok_or(CommandError::WrongType)).transpose()
}

/// Reads `LIMIT`, the only option that may follow the keys. Zero, or no option, means no limit.
pub(crate) fn limit_option(args: Args<'_>, from: usize) -> Result<usize, CommandError> {
    let mut limit = 0;
    let mut at = from;
    while let Some(option) = args.get(at) {
        let value = args.get(at + 1).filter(|_| option.eq_ignore_ascii_case(b"limit"));
        let value = parse_i64(value.ok_or(CommandError::Syntax)?);
        limit = value.and_then(|limit| usize::try_from(limit).ok()).ok_or(CommandError::NegativeLimit)?;
        at += 2;
    }
    Ok(if limit == 0 { usize::MAX } else { limit })
}
