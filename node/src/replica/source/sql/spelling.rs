//! Decides which keys a column can hold. If two keys mapped to one row, a write to one would leave the other
//! stale in the cache.

use std::fmt;

/// The type of a column, as far as it matters here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Bytes,
    /// Text. `char(n)` is padded with blanks, which are not significant.
    Text {
        chars_max: Option<usize>,
        is_padded: bool,
    },
    Integer {
        max: i64,
    },
    Uuid,
    /// SQLite's columns without a type.
    Any,
    /// Any other type. Usable for values, as text, but not for keys.
    Other,
}

impl Kind {
    /// Returns whether the database would return exactly this key after storing it.
    pub(super) fn spells(self, key: &[u8]) -> bool {
        let Some(text) = as_text(key) else { return self.takes_bytes() };
        match self {
            Self::Bytes | Self::Any => true,
            Self::Text { chars_max, is_padded } => {
                chars_max.is_none_or(|max| text.chars().count() <= max) && !(is_padded && text.ends_with(' '))
            }
            Self::Integer { max } => text
                .parse()
                .is_ok_and(|number: i64| (-max - 1..=max).contains(&number) && number.to_string() == text),
            Self::Uuid => {
                text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
                    && key.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b'-'))
            }
            Self::Other => false,
        }
    }

    pub(super) fn takes_bytes(self) -> bool {
        matches!(self, Self::Bytes | Self::Any)
    }
}

/// Describes the valid keys, for error messages.
impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bytes | Self::Any => f.write_str("bytes"),
            Self::Text { chars_max: Some(max), is_padded } => {
                let end = if *is_padded { ", without a trailing space" } else { "" };
                write!(f, "text of up to {max} characters{end}")
            }
            Self::Text { .. } | Self::Other => f.write_str("UTF-8 without zero bytes"),
            Self::Integer { max } => write!(f, "an integer up to {max}, without `+` or leading zeros"),
            Self::Uuid => f.write_str("a UUID in lower case with hyphens"),
        }
    }
}

pub(super) fn as_text(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'))
}
