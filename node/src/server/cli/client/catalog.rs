//! The commands that the server offers, for completion and help.

use std::collections::BTreeMap;

use redis_rs::Value;
use rustyline::completion::{Completer, Pair};
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{Context, Helper};

use super::format::escaped;
use crate::cli::redis_client::{field, pairs, text};

/// The commands that the prompt executes itself.
const BUILT_IN: [(&str, &str); 3] = [
    ("clear", "Clears the screen."),
    ("exit", "Exits the prompt."),
    ("help", "Lists the commands, or describes the one that is named."),
];

/// The summary of each command by its name in lower case. A subcommand is named like `client list`.
pub(super) struct Catalog(BTreeMap<String, String>);

impl Catalog {
    /// Reads the reply to `COMMAND DOCS`. After an error reply only the built-in commands are known.
    pub(super) fn new(docs: &Value) -> Self {
        let mut catalog = Self(BUILT_IN.map(|(name, summary)| (name.to_owned(), summary.to_owned())).into());
        catalog.add(docs);
        catalog
    }

    fn add(&mut self, docs: &Value) {
        let safe = |value: &Value| escaped(text(value).unwrap_or_default().as_bytes(), &[]);
        for (name, about) in pairs(docs) {
            let summary = field(about, "summary").map_or_default(safe);
            self.0.insert(safe(name).to_lowercase().replace('|', " "), summary);
            if let Some(subcommands) = field(about, "subcommands") {
                self.add(subcommands);
            }
        }
    }

    /// Whether the server has listed its commands.
    pub(super) fn is_loaded(&self) -> bool {
        self.0.len() > BUILT_IN.len()
    }

    /// Returns whether `words` start with a known command and, if it has subcommands, a known subcommand.
    pub(super) fn knows(&self, words: &[Vec<u8>]) -> bool {
        let has_subcommands = self.following(&name(&words[..1])).next().is_some();
        self.0.contains_key(&name(&words[..words.len().min(1 + usize::from(has_subcommands))]))
    }

    pub(super) fn help(&self, topic: &[Vec<u8>]) -> String {
        let topic = name(topic);
        let Some(summary) = self.0.get(&topic) else {
            if !self.is_loaded() {
                return "Help and completion need a user who may run COMMAND DOCS.".to_owned();
            }
            let names: Vec<String> = self.following("").map(|(name, _)| name.to_uppercase()).collect();
            let lines: Vec<String> = names.chunks(7).map(|names| names.join(" ")).collect();
            return format!(
                "{}\n\nHELP followed by a name describes that command. Tab completes names.",
                lines.join("\n")
            );
        };
        let line = |name: &str, summary: &str| format!("{}: {summary}", name.to_uppercase());
        let subcommands =
            self.following(&topic).map(|(name, summary)| line(&format!("{topic} {name}"), summary));
        [line(&topic, summary)].into_iter().chain(subcommands).collect::<Vec<_>>().join("\n")
    }

    /// Returns the subcommands of `parent`, or all commands if `parent` is empty, with their summaries.
    fn following(&self, parent: &str) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().filter_map(move |(name, summary)| {
            let (before, last) = name.rsplit_once(' ').unwrap_or(("", name));
            (before == parent).then_some((last, summary.as_str()))
        })
    }

    /// Returns the offset of the last word of the line, and its completions in the letter case that was
    /// typed.
    fn completions(&self, line: &str) -> (usize, Vec<String>) {
        let typed = line.rsplit([' ', '\t']).next().unwrap_or_default();
        let start = line.len() - typed.len();
        let before = line[..start].to_lowercase();
        let parent: Vec<&str> = before.split_whitespace().skip_while(|word| *word == "help").collect();
        let parent = parent.join(" ");
        let prefix = typed.to_lowercase();
        let lower_case = if typed.is_empty() { line } else { typed }.contains(char::is_lowercase);
        let names = self.following(&parent).map(|(name, _)| name).filter(|name| name.starts_with(&prefix));
        (start, names.map(|name| if lower_case { name.to_owned() } else { name.to_uppercase() }).collect())
    }
}

fn name(words: &[Vec<u8>]) -> String {
    String::from_utf8_lossy(&words.join(&b' ')).to_lowercase()
}

impl Completer for Catalog {
    type Candidate = Pair;

    fn complete(&self, line: &str, cursor: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<Pair>)> {
        let (start, names) = self.completions(&line[..cursor]);
        Ok((
            start,
            names.into_iter().map(|name| Pair { replacement: format!("{name} "), display: name }).collect(),
        ))
    }
}

impl Hinter for Catalog {
    type Hint = String;
}

impl Highlighter for Catalog {}

impl Validator for Catalog {}

impl Helper for Catalog {}
