//! The JSON Schema of the tables in the configuration file.

use serde_json::{Map, Value, json};

use super::TABLES;
use crate::replica::namespace::{RuleValues, described_rules};

/// The keys of a namespace besides its rules.
const NAMESPACE_KEYS: [(&str, RuleValues, &str); 2] = [
    ("name", RuleValues::Text, "Name in the status and the metrics"),
    ("prefix", RuleValues::Text, "Literal text with which the keys begin, without a wildcard"),
];

const SOURCE_KEYS: [(&str, RuleValues, &str); 12] = [
    ("namespace", RuleValues::Text, "Name of the namespace whose keys the source holds"),
    ("url", RuleValues::Text, "postgres://…, sqlite://FILE, a folder or s3://bucket/prefix"),
    ("url_file", RuleValues::Text, "File with the URL, in place of url"),
    ("table", RuleValues::Text, "Table or view in the database"),
    ("key_column", RuleValues::Text, "Column with the keys [default: key]"),
    ("value_column", RuleValues::Text, "Column with the values [default: value]"),
    ("stamp_column", RuleValues::Text, "Binary column for the timestamp of each write"),
    (
        "write",
        RuleValues::OneOf(&["never", "through", "behind"]),
        "How writes reach the source [default: never]",
    ),
    ("delay", RuleValues::Text, "Time that a write waits under write-behind [default: 1s]"),
    (
        "queue_limit",
        RuleValues::Number,
        "Maximum number of writes that wait under write-behind [default: 100000]",
    ),
    ("retry_for", RuleValues::Text, "How long write-behind repeats a failed write [default: 5m]"),
    ("time_limit", RuleValues::Text, "Timeout of one call to the source [default: 5s]"),
];

/// Returns the key and the schema of each kind of table.
pub fn table_schemas() -> impl Iterator<Item = (String, Value)> {
    let namespace_keys = NAMESPACE_KEYS.into_iter().chain(described_rules());
    let schemas = [
        table("Keys with one prefix, and their rules", &["name", "prefix"], namespace_keys),
        table("The table or bucket behind a namespace", &["namespace"], SOURCE_KEYS.into_iter()),
    ];
    TABLES.map(str::to_owned).into_iter().zip(schemas)
}

fn table(
    description: &str,
    required: &[&str],
    keys: impl Iterator<Item = (&'static str, RuleValues, &'static str)>,
) -> Value {
    let property = |(key, values, description): (&str, RuleValues, &str)| {
        let (keyword, allowed) = match values {
            RuleValues::Text => ("type", json!("string")),
            RuleValues::Number => ("type", json!(["number", "string"])),
            RuleValues::Flag => ("type", json!(["boolean", "string"])),
            RuleValues::OneOf(words) => ("enum", json!(words)),
        };
        (key.to_owned(), json!({ keyword: allowed, "description": description }))
    };
    let properties: Map<_, _> = keys.map(property).collect();
    let items = json!({ "type": "object", "required": required, "additionalProperties": false, "properties": properties });
    json!({ "type": "array", "description": description, "items": items })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::config::NamespaceSettings;
    use crate::server::settings::sources::SourceTable;

    #[test]
    fn schema_has_the_keys_and_words_that_the_parser_accepts() {
        let refusal = toml::from_str::<SourceTable>("unknown = 1").unwrap_err();
        let accepted = Vec::from_iter(refusal.message().split('`').skip(3).step_by(2));
        assert_eq!(accepted, SOURCE_KEYS.map(|(key, ..)| key));
        for (rule, values, _) in described_rules() {
            let RuleValues::OneOf(words) = values else { continue };
            assert!(
                words.iter().all(|word| NamespaceSettings::new("a", "a").rule(rule, word).is_ok()),
                "{rule}"
            );
        }
    }
}
