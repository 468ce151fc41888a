//! Mistakes in scenario files.

use std::fmt;

use rumour::settings::config_file::{closest, line_at, locate};
use toml::Spanned;

/// The reason why a scenario cannot be used. The message names the file and the line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileError(pub(super) String);

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The message quotes the file, which must not control the terminal.
        self.0.chars().try_for_each(|c| if c.is_control() { c.escape_default().fmt(f) } else { c.fmt(f) })
    }
}

impl std::error::Error for FileError {}

/// The file that is being read.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) name: &'a str,
    pub(super) text: &'a str,
}

impl Source<'_> {
    pub(super) fn at_line(self, (line, problem): (usize, impl fmt::Display)) -> FileError {
        FileError(format!("{} line {line}: {problem}", self.name))
    }

    pub(super) fn at<T>(self, place: &Spanned<T>, problem: impl fmt::Display) -> FileError {
        self.at_line((line_at(self.text, place.span().start), problem))
    }

    /// Converts an error of the TOML library, and adds a suggestion if it is about an unknown key.
    pub(super) fn invalid(self, error: &toml::de::Error) -> FileError {
        let (line, message) = locate(self.text, error);
        let unknown =
            message.strip_prefix("unknown field `").and_then(|rest| rest.rsplit_once("`, expected "));
        let problem = match (unknown, message.strip_prefix("missing field ")) {
            (Some((key, known)), _) => unknown_word("key", key, known.split('`').skip(1).step_by(2)),
            (None, Some(key)) => format!("the key {key} is missing"),
            (None, None) if message == "invalid type: map, expected a sequence" => {
                "this table can be repeated, so write its name in double brackets, as in [[nodes]]".to_owned()
            }
            (None, None) => message.clone(),
        };
        self.at_line((line, problem))
    }
}

/// Describes a word that is not among the known ones.
pub(super) fn unknown_word<'a>(
    what: &str,
    word: &str,
    known: impl Iterator<Item = &'a str> + Clone,
) -> String {
    match closest(word, known.clone()) {
        Some(meant) => format!("unknown {what} {word:?}: did you mean `{meant}`?"),
        None => format!("unknown {what} {word:?}: expected one of {}", Vec::from_iter(known).join(", ")),
    }
}
