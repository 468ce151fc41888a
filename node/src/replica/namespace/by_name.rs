//! Access to a namespace's rules by the names that they have in `rumour.toml`.

use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use bytesize::ByteSize;

use super::NamespaceSettings;
use crate::replica::loads::Breaker;

/// The error for an unknown rule or an invalid value. The message describes the valid choices.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidRule(String);

/// The default pause for a failing source.
const PAUSE: Duration = Duration::from_secs(30);

type Set = fn(NamespaceSettings, &str) -> Result<NamespaceSettings, String>;
type Get = fn(&NamespaceSettings) -> Option<String>;

/// Each rule's name, setter and getter. The getter returns `None` if the rule is not set.
pub(super) static RULES: &[(&str, Set, Get)] = &[
    ("ttl", |it, text| Ok(it.ttl(time(text)?)), |it| it.ttl.map(span)),
    ("expire_after_idle", |it, text| Ok(it.expire_after_idle(time(text)?)), |it| it.idle.map(span)),
    ("expiry", |it, text| Ok(it.expiry(parse(text)?)), |it| Some(it.expiry.to_string())),
    ("read", |it, text| Ok(it.read(parse(text)?)), |it| Some(it.read.to_string())),
    ("write", |it, text| Ok(it.write(parse(text)?)), |it| Some(it.write.to_string())),
    ("route", |it, text| Ok(it.route(parse(text)?)), |it| it.route.map(|route| route.to_string())),
    ("load_within", |it, text| Ok(it.load_within(time(text)?)), |it| it.load_within.map(span)),
    ("stale_for", |it, text| Ok(it.stale_for(time(text)?)), |it| it.stale_for.map(span)),
    (
        "stale_wait",
        |it, text| Ok(it.stale_wait(time(text)?)),
        |it| Some(it.stale_wait).filter(|wait| !wait.is_zero()).map(span),
    ),
    (
        "refresh_from",
        |it, text| Ok(it.refresh_from(parse(text)?)),
        |it| it.refresh_from.map(|share| share.to_string()),
    ),
    (
        "pause_after",
        |it, text| {
            let pause = it.breaker.map_or(PAUSE, |breaker| breaker.pause);
            Ok(it.pause_after(parse(text)?, pause))
        },
        |it| it.breaker.map(|breaker| breaker.failures.to_string()),
    ),
    (
        "pause",
        |it, text| {
            let failures = it.breaker.map_or(1, |Breaker { failures, .. }| failures);
            Ok(it.pause_after(failures, time(text)?))
        },
        |it| it.breaker.map(|breaker| span(breaker.pause)),
    ),
    (
        "load_while_paused",
        |it, text| Ok(if parse(text)? { it.load_while_paused() } else { it }),
        |it| it.load_while_paused.then(|| true.to_string()),
    ),
    (
        "cascade",
        |it, text| Ok(if parse(text)? { it.cascade() } else { it }),
        |it| it.cascade.then(|| true.to_string()),
    ),
    (
        "compress",
        |it, text| Ok(if parse(text)? { it.compress() } else { it }),
        |it| it.compress.then(|| true.to_string()),
    ),
    (
        "max_memory",
        |it, text| Ok(it.max_memory(parse::<ByteSize>(text)?.as_u64())),
        |it| it.max_memory.map(|bytes| bytes.to_string()),
    ),
    (
        "strong",
        |it, text| Ok(if parse(text)? { it.strong() } else { it }),
        |it| it.strong.then(|| true.to_string()),
    ),
    ("lease_limit", |it, text| Ok(it.lease_limit(time(text)?)), |it| it.lease_limit.map(span)),
];

impl NamespaceSettings {
    /// Sets a rule from its name and value as written in `rumour.toml`, for services that load their settings
    /// from text. Requires the feature `redis`.
    ///
    /// ```
    /// use rumour::NamespaceSettings;
    ///
    /// let users = NamespaceSettings::new("users", "user:").rule("ttl", "5m")?.rule("write", "quorum")?;
    /// assert!(users.rule("ttl", "soon").is_err());
    /// # Ok::<(), rumour::config::InvalidRule>(())
    /// ```
    ///
    /// # Errors
    /// [`InvalidRule`].
    pub fn rule(self, name: &str, value: &str) -> Result<Self, InvalidRule> {
        let Some((_, set, _)) = RULES.iter().find(|(rule, ..)| rule.eq_ignore_ascii_case(name)) else {
            let names = RULES.iter().map(|(rule, ..)| *rule).collect::<Vec<_>>().join(", ");
            return Err(InvalidRule(format!(
                "there is no rule {name:?} for namespaces; the rules are {names}"
            )));
        };
        let value = value.trim().to_ascii_lowercase();
        set(self, &value).map_err(|problem| InvalidRule(format!("{name} {value:?} is invalid: {problem}")))
    }

    /// Returns the namespace's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the prefix of the namespace's keys.
    #[must_use]
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns the rules that are set, each with its value.
    #[must_use]
    pub fn rules(&self) -> Vec<(&'static str, String)> {
        RULES.iter().filter_map(|(rule, _, get)| Some((*rule, get(self)?))).collect()
    }
}

fn parse<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error: T::Err| error.to_string())
}

fn time(text: &str) -> Result<Duration, String> {
    parse::<humantime::Duration>(text).map(Into::into)
}

fn span(time: Duration) -> String {
    humantime::format_duration(time).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_round_trip_and_invalid_ones_are_refused() {
        let descriptions = [
            ("ttl", "5m"),
            ("expire_after_idle", "30m"),
            ("expiry", "longest"),
            ("read", "one"),
            ("write", "quorum"),
            ("load_within", "3s"),
            ("stale_for", "1h"),
            ("stale_wait", "20ms"),
            ("refresh_from", "0.8"),
            ("pause_after", "5"),
            ("pause", "10s"),
            ("load_while_paused", "true"),
            ("cascade", "true"),
            ("compress", "true"),
            ("max_memory", "4096"),
            ("strong", "true"),
            ("lease_limit", "30s"),
        ];
        let new = NamespaceSettings::new("users", "user:");
        let all = descriptions.iter().try_fold(new.clone(), |it, (rule, value)| it.rule(rule, value));
        let all = all.expect("they are right");
        assert_eq!(all.rules(), descriptions.map(|(rule, value)| (rule, value.to_owned())));
        assert_eq!(all.clone().rule("MAX_MEMORY", " 4 KiB "), Ok(all));
        for (rule, value) in
            [("tttl", "5m"), ("ttl", "soon"), ("write", "two"), ("pause_after", "-1"), ("cascade", "1")]
        {
            let refused = new.clone().rule(rule, value).expect_err(rule).to_string();
            assert!(refused.contains(rule) && refused.len() > 30, "{refused}");
        }
    }
}
