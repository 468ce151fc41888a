//! The values in a scenario file: times, sizes, shares and words.

use std::num::NonZeroU64;
use std::time::Duration;

use rumour::Consistency;
use rumour::settings::args::size;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

use super::error::unknown_word;
use crate::study::figures::Unit;
use crate::study::plan::{Pick, Shutdown, ValueKind};

const TIME_LIMIT: Duration = Duration::from_secs(30 * 24 * 3600);

/// A value that is written as a string or a number, in any letter case.
pub(super) trait FromText: Sized {
    fn from_text(text: &str) -> Result<Self, String>;
}

/// Parses its value during deserialization, so that an error has the right line.
#[derive(Debug, Clone, Copy)]
pub(super) struct Parsed<T>(pub(super) T);

impl<'de, T: FromText> Deserialize<'de> for Parsed<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = match toml::Value::deserialize(from)? {
            toml::Value::String(text) => text.trim().to_lowercase(),
            number @ (toml::Value::Integer(_) | toml::Value::Float(_)) => number.to_string(),
            _ => return Err(D::Error::custom("expected a string or a number")),
        };
        T::from_text(&text).map(Self).map_err(D::Error::custom)
    }
}

impl FromText for String {
    fn from_text(text: &str) -> Result<Self, String> {
        Ok(text.to_owned())
    }
}

impl FromText for Duration {
    fn from_text(text: &str) -> Result<Self, String> {
        // The library panics on some numbers near its own limit.
        let is_modest = text.split(|c: char| !c.is_ascii_digit()).all(|digits| digits.len() <= 12);
        match is_modest.then(|| humantime::parse_duration(text)) {
            Some(Ok(time)) if time <= TIME_LIMIT => Ok(time),
            None | Some(Ok(_)) => Err("a time may be at most 30 days".to_owned()),
            Some(Err(_)) => Err(format!(
                "{text:?} is not a time: write it with a unit, such as \"200ms\", \"30s\" or \"5m\""
            )),
        }
    }
}

/// Rounds a time up to whole milliseconds, which is the resolution of virtual time.
pub(super) fn whole_ms(time: Duration) -> u64 {
    time.as_nanos().div_ceil(1_000_000) as u64
}

/// A time with a sign, in milliseconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Offset(pub(super) i64);

impl FromText for Offset {
    fn from_text(text: &str) -> Result<Self, String> {
        let ms = whole_ms(Duration::from_text(text.strip_prefix(['+', '-']).unwrap_or(text))?).cast_signed();
        Ok(Self(if text.starts_with('-') { -ms } else { ms }))
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Share(pub(super) f64);

impl FromText for Share {
    fn from_text(text: &str) -> Result<Self, String> {
        let share = match text.strip_suffix('%') {
            // Dividing would give a number slightly different from the same share written as a fraction.
            Some(percent) => format!("{}e-2", percent.trim()).parse(),
            None => text.parse(),
        };
        let share = share.ok().filter(|share| (0.0..=1.0).contains(share));
        share.map(Self).ok_or_else(|| format!("{text:?} is not a share: write \"0%\" to \"100%\", or 0 to 1"))
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Size(pub(super) u64);

impl FromText for Size {
    fn from_text(text: &str) -> Result<Self, String> {
        size(text).map(|size| Self(size.as_u64()))
    }
}

/// Bytes per second.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bandwidth(pub(super) NonZeroU64);

impl FromText for Bandwidth {
    fn from_text(text: &str) -> Result<Self, String> {
        let amount = text.strip_suffix("/s").unwrap_or(text);
        let bytes = match amount.strip_suffix("bit").or_else(|| amount.strip_suffix("bps")) {
            Some(bits) => size(bits.trim()).map(|bits| bits.as_u64() / 8),
            None => size(amount).map(|bytes| bytes.as_u64()),
        };
        let bandwidth = bytes.ok().and_then(NonZeroU64::new).map(Self);
        bandwidth
            .ok_or_else(|| format!("{text:?} is not a bandwidth: write \"100mbit\" or, in bytes, \"12mb/s\""))
    }
}

/// A number that is neither negative nor infinite.
#[derive(Debug, Clone, Copy)]
pub(super) struct Number(pub(super) f64);

impl FromText for Number {
    fn from_text(text: &str) -> Result<Self, String> {
        let number = text.parse().ok().filter(|number: &f64| number.is_finite() && *number >= 0.0);
        number.map(Self).ok_or_else(|| format!("{text:?} is not a number of 0 or more"))
    }
}

/// A whole number above zero.
#[derive(Debug, Clone, Copy)]
pub(super) struct Count(pub(super) usize);

impl FromText for Count {
    fn from_text(text: &str) -> Result<Self, String> {
        let count = text.parse::<u32>().ok().filter(|count| *count > 0).map(|count| Self(count as usize));
        count.ok_or_else(|| format!("{text:?} is not a whole number from 1 to {}", u32::MAX))
    }
}

impl FromText for Pick {
    fn from_text(text: &str) -> Result<Self, String> {
        match (text, Count::from_text(text)) {
            ("zone", _) => Ok(Self::Zone),
            (_, Ok(Count(nodes))) => Ok(Self::Nodes(nodes)),
            (_, Err(_)) => Err("expected a number of nodes, or \"zone\"".to_owned()),
        }
    }
}

impl FromText for Consistency {
    fn from_text(text: &str) -> Result<Self, String> {
        one_of("level", text, &[("one", Self::One), ("quorum", Self::Quorum), ("all", Self::All)])
    }
}

impl FromText for ValueKind {
    fn from_text(text: &str) -> Result<Self, String> {
        let kinds = [
            ("string", Self::String),
            ("counter", Self::Counter),
            ("hash", Self::Hash),
            ("lock", Self::Lock),
            ("queue", Self::Queue),
            ("load", Self::Load),
        ];
        one_of("type", text, &kinds)
    }
}

impl FromText for Shutdown {
    fn from_text(text: &str) -> Result<Self, String> {
        one_of("shutdown", text, &[("stop", Self::Stop), ("leave", Self::Leave), ("crash", Self::Crash)])
    }
}

impl FromText for u32 {
    fn from_text(text: &str) -> Result<Self, String> {
        text.parse().map_err(|_| format!("{text:?} is not a whole number from 0 to {}", Self::MAX))
    }
}

pub(super) fn one_of<T: Copy>(what: &str, word: &str, known: &[(&str, T)]) -> Result<T, String> {
    let found = known.iter().find(|(name, _)| *name == word).map(|(_, value)| *value);
    found.ok_or_else(|| unknown_word(what, word, known.iter().map(|(name, _)| *name)))
}

/// Parses a value of a figure.
pub(super) fn quantity(unit: Unit, text: &str) -> Result<f64, String> {
    match unit {
        Unit::Count => Number::from_text(text).map(|number| number.0),
        Unit::Share => Share::from_text(text).map(|share| share.0),
        Unit::Milliseconds => Duration::from_text(text).map(|time| time.as_nanos() as f64 / 1e6),
        Unit::Bytes => Size::from_text(text).map(|size| size.0 as f64),
    }
}

/// Text that is shown to the user as it is.
#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Label(pub(super) String);

impl TryFrom<String> for Label {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        if text.contains(char::is_control) || text.len() > 200 {
            Err("expected one line of at most 200 bytes, without control characters")
        } else {
            Ok(Self(text))
        }
    }
}

/// The names of nodes and zones.
#[derive(Debug, Deserialize)]
#[serde(untagged, expecting = "expected the name of a node or a zone, or a list of such names")]
pub(super) enum Names {
    One(String),
    Several(Vec<String>),
}

impl Names {
    pub(super) fn as_slice(&self) -> &[String] {
        match self {
            Self::One(name) => std::slice::from_ref(name),
            Self::Several(names) => names,
        }
    }
}
