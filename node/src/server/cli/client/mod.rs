//! `rumour cli`: sends Redis commands from the arguments, from standard input or from a prompt.

mod catalog;
mod format;
mod history;
mod interrupts;
mod prompt;
mod session;
mod state;
mod words;

use std::ffi::OsString;
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::path::PathBuf;
use std::time::Duration;

use super::Failure;
use super::redis_client::RedisNode;
use format::Format;
use session::Session;
use words::Words;

/// The maximum size of an input line or `-x` argument. The largest request that a node accepts fits even if
/// every byte is escaped.
const INPUT_BYTES_LIMIT: u64 = 128 * 1024 * 1024;

#[derive(Debug, clap::Args)]
pub(crate) struct ClientArgs {
    #[command(flatten)]
    node: RedisNode,
    /// Use 127.0.0.1:PORT instead of --redis
    #[arg(long, short, value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// The database to select
    #[arg(long, short = 'n', default_value_t = 0, value_name = "N")]
    database: u32,
    /// Print each reply as one line of JSON
    #[arg(long, group = "format")]
    json: bool,
    /// Print strings byte for byte, one per line [default in a pipe]
    #[arg(long, group = "format")]
    raw: bool,
    /// Print replies with quotes, escapes and types [default at a terminal]
    #[arg(long, group = "format")]
    no_raw: bool,
    /// Read the command's last argument from standard input
    #[arg(long, short = 'x', requires = "command")]
    stdin_argument: bool,
    /// Give up if the node does not respond for this long, such as 5s [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = timeout)]
    timeout: Option<Duration>,
    /// Where the prompt saves its history; /dev/null saves none [default: ~/.rumour_history]
    #[arg(long, env = "RUMOUR_HISTORY_FILE", value_name = "FILE")]
    history_file: Option<PathBuf>,
    /// The command and its arguments, after all flags [default: a prompt, or one command per line from
    /// standard input]
    #[arg(trailing_var_arg = true)]
    command: Vec<OsString>,
}

impl ClientArgs {
    fn addr(&self) -> String {
        self.port.map_or_else(|| self.node.addr(), |port| format!("127.0.0.1:{port}"))
    }

    fn format(&self) -> Format {
        if self.json {
            Format::Json
        } else if self.no_raw || !self.raw && io::stdout().is_terminal() {
            Format::Readable
        } else {
            Format::Raw
        }
    }
}

pub(super) fn run(args: &ClientArgs) -> Result<(), Failure> {
    let mut words: Words = args.command.iter().map(|word| word.as_encoded_bytes().to_vec()).collect();
    if args.stdin_argument {
        words.push(read_input(|input, bytes| input.read_to_end(bytes))?);
    }
    let session = Session::open(args)?;
    if words.is_empty() && io::stdin().is_terminal() {
        return prompt::run(session, args.history_file.clone());
    }
    let mut batch = Batch { session, failed: false };
    let outcome = if words.is_empty() { batch.execute_lines() } else { batch.execute(&words, "") };
    match outcome {
        Ok(()) | Err(Failure::Unread) if batch.failed => Err(Failure::Reported),
        outcome => outcome,
    }
}

/// Non-interactive execution of commands. A lost connection aborts the batch; an error reply only sets the
/// exit code.
struct Batch {
    session: Session,
    failed: bool,
}

impl Batch {
    fn execute_lines(&mut self) -> Result<(), Failure> {
        for number in 1_u64.. {
            let line = read_input(|input, bytes| input.read_until(b'\n', bytes))?;
            let line = match &line[..] {
                [] => break,
                [0xff, 0xfe, ..] | [0xfe, 0xff, ..] if number == 1 => {
                    return Err(Failure::failed("standard input is UTF-16; convert it to UTF-8"));
                }
                // Strip a byte order mark from every line, because files may have been concatenated.
                [0xef, 0xbb, 0xbf, line @ ..] | line => line,
            };
            let place = format!("line {number}: ");
            match words::split(line) {
                Ok(words) if words.is_empty() => {}
                Ok(words) if words::is_exit(&words) => break,
                Ok(words) => self.execute(&words, &place)?,
                // Continuing would let `EXEC` run the transaction without this command.
                Err(problem) if self.session.state().in_transaction() => {
                    return Err(Failure::failed(format!("{place}{problem}; the transaction was discarded")));
                }
                Err(problem) => {
                    self.failed = true;
                    warn(&format!("{place}{problem}"));
                }
            }
        }
        if self.session.state().in_transaction() {
            return Err(Failure::failed("the input ends without EXEC; the transaction was discarded"));
        }
        Ok(())
    }

    fn execute(&mut self, words: &[Vec<u8>], place: &str) -> Result<(), Failure> {
        let error = self.session.execute(words).map_err(|failure| match failure {
            Failure::Failed(text) => Failure::Failed(format!("{place}{text}")),
            other => other,
        })?;
        if let Some(error) = error {
            self.failed = true;
            self.session.report(place, &error);
        }
        Ok(())
    }
}

fn read_input(
    read: impl FnOnce(&mut dyn BufRead, &mut Vec<u8>) -> io::Result<usize>,
) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    read(&mut io::stdin().lock().take(INPUT_BYTES_LIMIT + 1), &mut bytes)
        .map_err(|error| Failure::failed(format!("cannot read standard input: {error}")))?;
    if bytes.len() as u64 > INPUT_BYTES_LIMIT {
        return Err(Failure::failed(format!("a command must be at most {} MiB", INPUT_BYTES_LIMIT >> 20)));
    }
    Ok(bytes)
}

/// Writes to standard error immediately. The queue behind `output::complain` may drop lines, or print them
/// after the next prompt.
fn warn(message: &str) {
    // There is nowhere left to report that this failed.
    let _ = writeln!(io::stderr(), "rumour: {message}");
}

fn timeout(text: &str) -> Result<Duration, &'static str> {
    humantime::parse_duration(text)
        .ok()
        .filter(|time| !time.is_zero())
        .ok_or("expected a duration such as 500ms or 5s")
}
