//! A strict parser for `Cache-Control`. A lenient one would skip what it cannot read, which may be a `private`.

use axum::http::HeaderMap;
use axum::http::header::{self, AsHeaderName};

use super::fields::{list, seconds_as_ms};

/// The directives of a request or a response.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Directives {
    pub(super) max_age_ms: Option<u64>,
    pub(super) shared_max_age_ms: Option<u64>,
    pub(super) min_fresh_ms: Option<u64>,
    pub(super) stale_while_revalidate_ms: Option<u64>,
    pub(super) stale_if_error_ms: Option<u64>,
    pub(super) private: bool,
    pub(super) no_store: bool,
    pub(super) no_cache: bool,
    pub(super) must_revalidate: bool,
    pub(super) must_understand: bool,
    pub(super) only_if_cached: bool,
    /// Whether a directive is well formed but unknown: an extension, or a misspelling.
    pub(super) has_unknown: bool,
}

impl Directives {
    /// Parses `Cache-Control`, or `Pragma` in its absence. Returns `None` if it is malformed.
    pub(super) fn of(headers: &HeaderMap) -> Option<Self> {
        let mut directives = Self::parse(headers, header::CACHE_CONTROL)?;
        directives.no_cache |= !headers.contains_key(header::CACHE_CONTROL)
            && list(headers, header::PRAGMA).any(|item| item.eq_ignore_ascii_case(b"no-cache"));
        Some(directives)
    }

    /// Parses all lines of a header. Returns `None` if any is malformed.
    pub(super) fn parse(headers: &HeaderMap, name: impl AsHeaderName) -> Option<Self> {
        let mut directives = Self::default();
        for line in headers.get_all(name) {
            let mut rest = line.as_bytes().trim_ascii();
            while !rest.is_empty() {
                if !rest.starts_with(b",") {
                    let name = take_token(&mut rest)?;
                    let argument = match rest.strip_prefix(b"=") {
                        Some(after) => {
                            rest = after;
                            Some(take_token(&mut rest).or_else(|| take_quoted(&mut rest))?)
                        }
                        None => None,
                    };
                    directives.add(name, argument)?;
                }
                rest = match rest.trim_ascii_start() {
                    [] => &[],
                    [b',', after @ ..] => after.trim_ascii_start(),
                    _ => return None,
                };
            }
        }
        Some(directives)
    }

    fn add(&mut self, name: &[u8], argument: Option<&[u8]>) -> Option<()> {
        // If a time is given twice, the shorter one counts.
        let time = |before: Option<u64>| {
            seconds_as_ms(argument?).map(|time_ms| Some(time_ms.min(before.unwrap_or(u64::MAX))))
        };
        match &name.to_ascii_lowercase()[..] {
            b"max-age" => self.max_age_ms = time(self.max_age_ms)?,
            b"s-maxage" => self.shared_max_age_ms = time(self.shared_max_age_ms)?,
            b"min-fresh" => self.min_fresh_ms = time(self.min_fresh_ms)?,
            b"stale-while-revalidate" => {
                self.stale_while_revalidate_ms = time(self.stale_while_revalidate_ms)?;
            }
            b"stale-if-error" => self.stale_if_error_ms = time(self.stale_if_error_ms)?,
            b"private" => self.private = true,
            // The argument names headers that must not reach other clients.
            b"no-cache" if argument.is_some() => self.private = true,
            b"no-cache" => self.no_cache = true,
            b"no-store" => self.no_store = true,
            b"must-revalidate" | b"proxy-revalidate" => self.must_revalidate = true,
            b"must-understand" => self.must_understand = true,
            b"only-if-cached" => self.only_if_cached = true,
            b"public" | b"immutable" | b"no-transform" => {}
            _ => self.has_unknown = true,
        }
        Some(())
    }
}

fn take_token<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let is_part = |byte: &&u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(byte);
    let token;
    (token, *rest) = rest.split_at(rest.iter().take_while(is_part).count());
    (!token.is_empty()).then_some(token)
}

/// Takes a quoted string, and returns what is between the quotes.
fn take_quoted<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let inner = rest.strip_prefix(b"\"")?;
    let mut end = 0;
    while *inner.get(end)? != b'"' {
        end += if inner[end] == b'\\' { 2 } else { 1 };
    }
    *rest = &inner[end + 1..];
    Some(&inner[..end])
}
