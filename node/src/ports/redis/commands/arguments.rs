//! Argument parsing and validation shared by all command groups.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use crate::base::database::DATABASES;
use crate::engine::{View, check_name};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, parse_f64, parse_i64};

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

/// Returns the ranks from `start` to `stop` that exist among `len` elements. Negative ranks count from
/// the end.
pub(crate) fn ranks(start: i64, stop: i64, len: usize) -> Range<usize> {
    let len = i64::try_from(len).unwrap_or(i64::MAX);
    let from_end = |rank: i64| if rank < 0 { rank.saturating_add(len) } else { rank };
    let start = from_end(start).max(0);
    let stop = from_end(stop).min(len - 1);
    if start > stop {
        return 0..0;
    }
    usize::try_from(start).unwrap_or(0)..usize::try_from(stop).map_or(0, |stop| stop + 1)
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

/// Checks that a request has at most `len` arguments, including its name.
pub(crate) fn at_most(args: Args<'_>, len: usize) -> CommandResult {
    if args.len() > len { Err(CommandError::Syntax) } else { Ok(()) }
}

/// Returns whether a request has the option `flag` at position `at`. No other argument may be there or follow it.
pub(crate) fn final_flag(args: Args<'_>, at: usize, flag: &[u8]) -> Result<bool, CommandError> {
    match args.get(at) {
        None => Ok(false),
        Some(word) if args.len() == at + 1 && word.eq_ignore_ascii_case(flag) => Ok(true),
        Some(_) => Err(CommandError::Syntax),
    }
}

/// Returns the error for a subcommand of `container` whose arguments do not fit.
pub(crate) fn subcommand_syntax(args: Args<'_>, container: &str) -> CommandError {
    let name = text(args.at(1));
    CommandError::Other(format!(
        "unknown subcommand or wrong number of arguments for '{name}'. Try {container} HELP."
    ))
}
