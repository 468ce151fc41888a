//! Reads values as people type them, in the same way for flags, variables and the configuration file.

use std::ffi::OsStr;
use std::net::Ipv4Addr;
use std::num::NonZeroU16;

use clap::builder::{PossibleValue, TypedValueParser};
use clap::{Arg, Command};

use crate::base::text::is_blank;

/// A parser that ignores surrounding whitespace.
///
/// Paths do not use it, because a space can be part of a file name.
#[derive(Clone)]
pub(super) struct Trimmed<P>(pub(super) P);

impl<P: TypedValueParser> TypedValueParser for Trimmed<P> {
    type Value = P::Value;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> Result<Self::Value, clap::Error> {
        let value = value.to_str().map_or(value, |text| OsStr::new(text.trim()));
        self.0.parse_ref(command, arg, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        self.0.possible_values()
    }
}

/// Returns the entries of a list that clap has split at its commas. Spaces separate entries too.
pub(super) fn entries(list: &[String]) -> Vec<String> {
    let words = list.iter().flat_map(|part| part.split(is_blank)).filter(|word| !word.is_empty());
    let entries = Vec::from_iter(words.map(str::to_owned));
    // A blank list must not count as unset: with `--seed "$UNSET"`, the node would found a new cluster.
    if entries.is_empty() { list.to_vec() } else { entries }
}

/// Adds `host` to a bare port, and returns any other address unchanged. A bare 0 is not a port, because it disables
/// the port in Redis, and picks a free one here.
pub(super) fn with_host(address: &str, host: Ipv4Addr) -> String {
    match address.parse::<NonZeroU16>() {
        Ok(port) => format!("{host}:{port}"),
        Err(_) => address.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;
    use std::path::Path;

    use super::*;
    use crate::server::settings::written::Written;

    /// Returns the parsed settings as text, because they cannot be compared.
    fn parsed(variables: &[(&str, &str)], file: &str) -> String {
        let variable = |name: &OsStr| {
            let (_, value) = variables.iter().find(|(known, _)| name == OsStr::new(known))?;
            Some(OsString::from(value))
        };
        let written = Written::in_variables(variable).unwrap();
        format!("{:?}", written.with_file(file, Path::new("r.toml")).unwrap().args)
    }

    #[test]
    fn whitespace_and_capitals_mean_the_same_in_variables_and_the_file() {
        for (key, typed, plain) in [
            ("zone", "West\n", "West"),
            ("name", " a\r\n", "a"),
            ("redis", "off ", "off"),
            ("preset", "One-Redis", "one-redis"),
            ("replicas", "ALL\n", "all"),
            ("congestion_control", "BBR", "bbr"),
            ("weight", "2 ", "2"),
            ("max_nodes", "3\n", "3"),
            ("max_memory", "4096\n", "4096"),
            ("lease_limit", "30S", "30s"),
            ("snapshot_every", "1H30M", "90m"),
            ("eviction", "ALLKEYS-LRU", "allkeys-lru"),
            ("redis_keys", "NODE", "node"),
            ("log_json", "true\r", "true"),
        ] {
            let name = format!("RUMOUR_{}", key.to_uppercase());
            let expected = parsed(&[(name.as_str(), plain)], "");
            assert_eq!(parsed(&[(name.as_str(), typed)], ""), expected, "{key}");
            assert_eq!(parsed(&[], &format!("{key} = {typed:?}")), expected, "{key}");
        }
    }

    #[test]
    fn lists_ignore_spaces_and_empty_entries_but_never_become_empty() {
        assert_eq!(entries(&["a:1", " b:2 c:3\n", ""].map(str::to_owned)), ["a:1", "b:2", "c:3"]);
        assert_eq!(entries(&[String::new()]), [""]);
    }
}
