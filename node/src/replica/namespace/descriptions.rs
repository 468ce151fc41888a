//! Describes the rules of a namespace, for the schema of `rumour.toml`.

/// The values that a key takes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RuleValues {
    Text,
    Number,
    Flag,
    OneOf(&'static [&'static str]),
}

const LEVELS: RuleValues = RuleValues::OneOf(&["one", "quorum", "all"]);

/// Returns each rule's name, values and description.
pub(crate) fn described_rules() -> impl Iterator<Item = (&'static str, RuleValues, &'static str)> {
    use RuleValues::{Flag, Number, OneOf, Text};
    [
        ("ttl", Text, "Time-to-live of keys that are written without an expiry, such as 30m"),
        ("expire_after_idle", Text, "Time without use after which such keys expire, in place of ttl"),
        ("expiry", OneOf(&["last-writer", "longest", "shortest"]), "Which of concurrent expiries wins"),
        ("read", LEVELS, "Consistency level of reads [default: one]"),
        ("write", LEVELS, "Consistency level of writes [default: one]"),
        ("route", OneOf(&["local", "decisions", "all"]), "Which commands the key's primary executes"),
        ("load_within", Text, "Time limit of a load; without it, keys are not loaded"),
        ("stale_for", Text, "How long an expired value may be served while it is reloaded"),
        ("stale_wait", Text, "How long a reader waits for a load before it takes a stale value"),
        ("refresh_from", Number, "Fraction of a value's lifetime after which it is reloaded, such as 0.8"),
        ("pause_after", Number, "Number of failed loads in a row after which loading pauses"),
        ("pause", Text, "Length of that pause [default: 30s]"),
        ("load_while_paused", Flag, "Whether each node loads for its own readers during a pause"),
        ("cascade", Flag, "Whether a change of a key invalidates the values derived from it"),
        ("compress", Flag, "Whether values over 1 KiB are compressed"),
        ("max_memory", Number, "Memory limit for these keys on this node, such as 512mb"),
        ("strong", Flag, "Whether the lock group keeps the keys, which makes them linearizable"),
        ("lease_limit", Text, "Longest expiry of a strong key, or 0s for data without locks [default: 60s]"),
    ]
    .into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::namespace::by_name::RULES;

    #[test]
    fn every_rule_is_described() {
        assert!(described_rules().map(|(rule, ..)| rule).eq(RULES.iter().map(|(rule, ..)| *rule)));
    }
}
