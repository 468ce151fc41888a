//! The interactive prompt.

use std::io::{self, IsTerminal};
use std::path::PathBuf;

use redis_rs::Value;
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{Behavior, CompletionType, Config, Editor};

use super::catalog::Catalog;
use super::format::escaped;
use super::history::{HistoryFile, is_secret};
use super::interrupts::Interrupts;
use super::session::Session;
use super::warn;
use super::words::{is_exit, split, starts_with};
use crate::cli::Failure;
use crate::cli::output::outln;

const HISTORY_LINES: usize = 1_000;

struct Prompt {
    session: Session,
    editor: Editor<Catalog, FileHistory>,
    history: HistoryFile,
    interrupts: Interrupts,
}

pub(super) fn run(session: Session, history_file: Option<PathBuf>) -> Result<(), Failure> {
    let interrupts = Interrupts::install().map_err(Failure::failed)?;
    let config = Config::builder()
        .max_history_size(HISTORY_LINES)
        .map_err(Failure::failed)?
        .history_ignore_space(true)
        .completion_type(CompletionType::List)
        // With standard output redirected, the prompt still belongs on the terminal.
        .behavior(if io::stdout().is_terminal() { Behavior::Stdio } else { Behavior::PreferTerm })
        .build();
    let history = HistoryFile::open(history_file, &config);
    let mut editor = Editor::with_config(config).map_err(Failure::failed)?;
    for line in history.lines() {
        editor.add_history_entry(line.as_str()).map_err(Failure::failed)?;
    }
    let mut prompt = Prompt { session, editor, history, interrupts };
    prompt.load_catalog();
    prompt.read_commands()
}

impl Prompt {
    fn read_commands(&mut self) -> Result<(), Failure> {
        loop {
            let text = match self.editor.readline(&self.text()) {
                Ok(text) => text,
                Err(ReadlineError::Interrupted) => continue,
                Err(ReadlineError::Eof) => return Ok(()),
                Err(ReadlineError::Io(error)) if error.kind() == io::ErrorKind::InvalidData => {
                    warn(r#"the input is not UTF-8; write other bytes in quotes, such as "\xff""#);
                    continue;
                }
                Err(error) => return Err(Failure::failed(format!("cannot read from the terminal: {error}"))),
            };
            self.interrupts.clear();
            // Pasted text may contain several lines. If one cannot be executed, the remaining lines are
            // dropped.
            for line in text.lines() {
                let outcome = match split(line.as_bytes()) {
                    Ok(words) if words.is_empty() => Ok(()),
                    Ok(words) if is_exit(&words) => return Ok(()),
                    Ok(words) => self.execute(line, &words),
                    Err(problem) => {
                        let start: Vec<_> = line
                            .split([' ', '"', '\''])
                            .filter(|word| !word.is_empty())
                            .map(Vec::from)
                            .collect();
                        self.remember(line, &start).and(Err(Failure::failed(problem)))
                    }
                };
                match outcome {
                    Err(Failure::Failed(message)) => {
                        warn(&message);
                        break;
                    }
                    outcome => outcome?,
                }
            }
        }
    }

    fn execute(&mut self, line: &str, words: &[Vec<u8>]) -> Result<(), Failure> {
        self.remember(line, words)?;
        if starts_with(words, &["help"]) {
            return self.editor.helper().map_or(Ok(()), |catalog| outln!("{}", catalog.help(&words[1..])));
        }
        if starts_with(words, &["clear"]) {
            return self.editor.clear_screen().map_err(Failure::failed);
        }
        let was_connected = self.session.is_connected();
        let outcome = self.session.execute_interactively(words, &self.interrupts);
        if let Ok(Some(error)) = &outcome {
            self.session.report("", error);
        }
        // An unknown command may be a mistyped `AUTH`, or a password that was pasted by mistake.
        let succeeded = matches!(outcome, Ok(None));
        if !is_secret(words)
            && (succeeded || self.editor.helper().is_some_and(|catalog| catalog.knows(words)))
        {
            self.history.save(line);
        }
        // Logging in may have made the list of commands available.
        if succeeded && (is_secret(words) || !was_connected) {
            self.load_catalog();
        }
        outcome.map(drop)
    }

    /// Adds the line to this session's editor history, unless it may contain a password.
    fn remember(&mut self, line: &str, words: &[Vec<u8>]) -> Result<(), Failure> {
        if !is_secret(words) {
            self.editor.add_history_entry(line).map_err(Failure::failed)?;
        }
        Ok(())
    }

    fn load_catalog(&mut self) {
        if !self.editor.helper().is_some_and(Catalog::is_loaded) {
            let docs = self.session.query(&["COMMAND", "DOCS"]).unwrap_or(Value::Nil);
            self.editor.set_helper(Some(Catalog::new(&docs)));
        }
    }

    /// Returns the prompt text, for example `app@127.0.0.1:7401[3](TX)> `.
    fn text(&self) -> String {
        let state = self.session.state();
        let user = state.user().map_or_default(|user| escaped(user, &[]) + "@");
        let database = state.database().map_or_default(|number| format!("[{}]", escaped(number, &[])));
        let transaction = match (state.in_transaction(), state.is_aborted()) {
            (true, _) => "(TX)",
            (_, true) => "(TX lost)",
            _ => "",
        };
        format!("{user}{}{database}{transaction}> ", self.session.addr())
    }
}
