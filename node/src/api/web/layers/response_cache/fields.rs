//! The syntax that several HTTP headers share: lists, numbers and dates.

use std::time::{Duration, SystemTime};

use axum::http::header::AsHeaderName;
use axum::http::{HeaderMap, HeaderValue};

/// The longest time that a header can give. A larger number is reduced to it, as RFC 9111 recommends.
pub(super) const SECONDS_LIMIT: u64 = 1 << 31;
/// The end of the year 9999, which is the last one that an HTTP date can express.
const DATE_MS_MAX: u64 = 253_402_300_799_000;
const WEEKDAYS: [&str; 7] = ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];

/// Returns the items of a header whose values are lists.
pub(super) fn list(headers: &HeaderMap, name: impl AsHeaderName) -> impl Iterator<Item = &[u8]> {
    let items =
        headers.get_all(name).into_iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    items.map(<[u8]>::trim_ascii).filter(|item| !item.is_empty())
}

/// Returns the value of a header, unless it is absent or repeated.
pub(super) fn single(headers: &HeaderMap, name: impl AsHeaderName) -> Option<&HeaderValue> {
    let mut values = headers.get_all(name).into_iter();
    values.next().filter(|_| values.next().is_none())
}

/// Parses decimal digits. A number that is too large becomes the maximum.
pub(super) fn number(text: &[u8]) -> Option<u64> {
    let add = |sum: u64, digit: &u8| sum.saturating_mul(10).saturating_add(u64::from(digit - b'0'));
    (!text.is_empty() && text.iter().all(u8::is_ascii_digit)).then(|| text.iter().fold(0, add))
}

/// Parses a number of seconds into milliseconds.
pub(super) fn seconds_as_ms(text: &[u8]) -> Option<u64> {
    number(text).map(|seconds| seconds.min(SECONDS_LIMIT) * 1000)
}

/// Returns the date in a header as Unix milliseconds, unless it is absent, repeated or invalid.
pub(super) fn date_ms(headers: &HeaderMap, name: impl AsHeaderName) -> Option<u64> {
    let text = single(headers, name)?.to_str().ok()?;
    let date = httpdate::parse_http_date(text).ok().or_else(|| parse_careless_date(text))?;
    Some(date.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs() * 1000)
}

/// Parses a date whose letters are in the wrong case, or whose weekday is wrong. Neither makes it ambiguous.
fn parse_careless_date(text: &str) -> Option<SystemTime> {
    let (weekday, rest) = text.split_at(text.find([',', ' '])?);
    let mut follows_letter = false;
    let capitalise = |letter: char| {
        let is_first = !std::mem::replace(&mut follows_letter, letter.is_ascii_alphabetic());
        if is_first { letter.to_ascii_uppercase() } else { letter.to_ascii_lowercase() }
    };
    let rest = rest.chars().map(capitalise).collect::<String>().replace("Gmt", "GMT");
    let mut weekdays = WEEKDAYS.iter().map(|name| if weekday.len() == 3 { &name[..3] } else { name });
    weekdays.find_map(|name| httpdate::parse_http_date(&format!("{name}{rest}")).ok())
}

/// Formats Unix milliseconds as an HTTP date.
pub(super) fn date(at_ms: u64) -> HeaderValue {
    let text =
        httpdate::fmt_http_date(SystemTime::UNIX_EPOCH + Duration::from_millis(at_ms.min(DATE_MS_MAX)));
    text.try_into().unwrap_or_else(|_| unreachable!("a date consists of visible characters"))
}
