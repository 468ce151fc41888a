//! The prompt's history file, and which commands must stay out of it.

use std::io::ErrorKind;
use std::path::PathBuf;

use rustyline::Config;
use rustyline::error::ReadlineError;
use rustyline::history::{FileHistory, History};

use super::warn;
use super::words::starts_with;

/// The saved history. It is separate from the editor's history, which also holds mistyped lines so that they
/// can be corrected.
pub(super) struct HistoryFile {
    /// The file to save to. `None` disables saving.
    path: Option<PathBuf>,
    entries: FileHistory,
}

impl HistoryFile {
    pub(super) fn open(path: Option<PathBuf>, config: &Config) -> Self {
        let path = path.or_else(|| Some(std::env::home_dir()?.join(".rumour_history")));
        // Saving restricts the file's permissions to its owner, which must not happen to /dev/null.
        let path = path.filter(|path| path.is_file() || !path.exists());
        let mut file = Self { path, entries: FileHistory::with_config(config) };
        match file.path.as_deref().map(|path| file.entries.load(path)) {
            Some(Err(ReadlineError::Io(error))) if error.kind() == ErrorKind::NotFound => {}
            Some(Err(error)) => file.give_up(&error),
            _ => {}
        }
        file
    }

    pub(super) fn lines(&self) -> impl Iterator<Item = &String> {
        self.entries.iter()
    }

    /// Appends the line immediately, so that several prompts can share the file and a killed prompt loses
    /// nothing.
    pub(super) fn save(&mut self, line: &str) {
        if let Some(path) = &self.path
            && let Err(error) = self.entries.add(line).and_then(|_| self.entries.append(path))
        {
            self.give_up(&error);
        }
    }

    fn give_up(&mut self, error: &ReadlineError) {
        if let Some(path) = self.path.take() {
            warn(&format!("history is not saved in {}: {error}; see --history-file", path.display()));
        }
    }
}

/// Whether a command may contain a password.
pub(super) fn is_secret(words: &[Vec<u8>]) -> bool {
    const COMMANDS: [&[&str]; 5] =
        [&["auth"], &["acl", "setuser"], &["config", "set"], &["migrate"], &["sentinel"]];
    COMMANDS.iter().any(|command| starts_with(words, command))
        || starts_with(words, &["hello"]) && words.len() > 2
}
