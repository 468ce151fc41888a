//! The TOML configuration file: the settings of `rumour run`, plus tables of namespaces and sources.

mod redis_conf;
mod schema;
mod suggestions;

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{DeserializeSeed, Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use toml::Spanned;
use toml::de::DeTable;

use super::sources::SourceTable;
use crate::base::text;
use crate::replica::config::NamespaceSettings;
pub(super) use redis_conf::RedisConf;
pub use schema::table_schemas;
pub use suggestions::closest;
pub(super) use suggestions::intended_key;

/// The keys that have no flag.
pub(super) const TABLES: [&str; 2] = ["namespaces", "sources"];

pub(super) struct ConfigFile {
    /// The key, value and line number of each setting except the tables, in file order.
    pub(super) entries: Vec<(String, toml::Value, usize)>,
    pub(super) namespaces: Vec<NamespaceSettings>,
    pub(super) sources: Vec<SourceTable>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Tables {
    namespaces: Vec<NamespaceTable>,
    sources: Vec<SourceTable>,
}

impl ConfigFile {
    /// Reads the settings in `table`, which was parsed from `text`. An error has the line number and the problem, but
    /// does not quote the line, which may contain a password.
    pub(super) fn read(table: Spanned<DeTable<'_>>, text: &str) -> Result<Self, (usize, String)> {
        let wrong = |error| locate(text, &error);
        let all: BTreeMap<Spanned<String>, toml::Value> =
            BTreeMap::deserialize(toml::Deserializer::from(table.clone())).map_err(wrong)?;
        let Tables { namespaces, sources } =
            Tables::deserialize(toml::Deserializer::from(table)).map_err(wrong)?;
        let mut entries: Vec<_> = all
            .into_iter()
            .map(|(key, value)| (key.get_ref().clone(), value, line_at(text, key.span().start)))
            .collect();
        entries.retain(|(key, ..)| !TABLES.contains(&key.as_str()));
        entries.sort_by_key(|(.., line)| *line);
        Ok(Self { entries, namespaces: namespaces.into_iter().map(|table| table.0).collect(), sources })
    }
}

/// Parses TOML. An error has the line number and the problem.
pub fn parse(text: &str) -> Result<Spanned<DeTable<'_>>, (usize, String)> {
    DeTable::parse(text).map_err(|error| {
        let (line, problem) = locate(text, &error);
        let note = text.lines().nth(line - 1).map_or_default(text::look_alike_note);
        (line, format!("{problem}{note}"))
    })
}

/// Returns the number of the line that contains the byte at `offset`.
pub fn line_at(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
}

/// Returns the line number and the message of an error in `text`.
pub fn locate(text: &str, error: &toml::de::Error) -> (usize, String) {
    (line_at(text, error.span().map_or(0, |span| span.start)), unquoted(error.message()))
}

/// Rewrites a parser error. The TOML library quotes a string that it finds in place of a table, and the
/// string may be a secret.
fn unquoted(message: &str) -> String {
    match message.strip_prefix("invalid type: string \"").and_then(|rest| rest.rsplit_once("\", expected")) {
        Some((_, expected)) => format!("found a string where{expected} is expected"),
        None if ["missing escaped value", "too few unicode"]
            .iter()
            .any(|start| message.starts_with(start)) =>
        {
            "a backslash in double quotes begins an escape, and this one is not valid: use single quotes"
                .to_owned()
        }
        None => message.replace('\n', " "),
    }
}

/// One `[[namespaces]]` table.
#[derive(Debug)]
struct NamespaceTable(NamespaceSettings);

impl<'de> Deserialize<'de> for NamespaceTable {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(Rules)
    }
}

struct Rules;

impl<'de> Visitor<'de> for Rules {
    type Value = NamespaceTable;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a table with a name, a prefix and rules")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut table: A) -> Result<NamespaceTable, A::Error> {
        let mut name = None;
        let mut prefix = None;
        let mut rules = Vec::new();
        while let Some(key) = table.next_key::<String>()? {
            match key.to_ascii_lowercase().as_str() {
                "name" => name = Some(table.next_value::<String>()?),
                "prefix" => prefix = Some(table.next_value::<String>()?),
                _ => {
                    let value = table.next_value_seed(Rule(&key))?;
                    rules.push((key, value));
                }
            }
        }
        let missing = |field| A::Error::missing_field(field);
        let settings = NamespaceSettings::new(
            name.ok_or_else(|| missing("name"))?,
            prefix.ok_or_else(|| missing("prefix"))?,
        );
        let settings = rules.iter().try_fold(settings, |settings, (rule, value)| settings.rule(rule, value));
        settings.map(NamespaceTable).map_err(A::Error::custom)
    }
}

/// The value of a namespace rule. It is validated during parsing, so that an error has the right line number.
struct Rule<'a>(&'a str);

impl<'de> DeserializeSeed<'de> for Rule<'_> {
    type Value = String;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<String, D::Error> {
        let value = match RuleValue::deserialize(from)? {
            RuleValue::Whole(number) => number.to_string(),
            RuleValue::Number(number) => number.to_string(),
            RuleValue::Truth(truth) => truth.to_string(),
            RuleValue::Text(text) => text,
        };
        let tried = NamespaceSettings::new("", "").rule(self.0, &value);
        tried.map(|_| value).map_err(D::Error::custom)
    }
}

/// A rule value. Numbers and booleans do not need quotes.
#[derive(Deserialize)]
#[serde(untagged, expecting = "a number, a string, true or false")]
enum RuleValue {
    Whole(i64),
    Number(f64),
    Truth(bool),
    Text(String),
}
