//! Standard output and standard error. Nobody has to read them, and a full disk takes nothing: neither ends a node or holds it up.

use std::fmt::Arguments;
use std::io::{self, ErrorKind, Write};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::{Duration, Instant};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::Failure;

/// Lines that wait for standard error at most.
const WAITING_LIMIT: usize = 1024;
/// How long a process that ends waits for them.
const LAST_WORDS: Duration = Duration::from_secs(1);
const LOOK_AGAIN: Duration = Duration::from_millis(10);

/// Lines that standard error did not take, or not soon enough.
static LOST: AtomicU64 = AtomicU64::new(0);
/// Writes to standard error in a thread of its own, as that may take for ever.
static WAITING: LazyLock<SyncSender<Note>> = LazyLock::new(|| {
    let (sender, notes) = sync_channel(WAITING_LIMIT);
    // Without a thread nobody receives, and all lines count as lost.
    let _ = std::thread::Builder::new().name("standard-error".into()).spawn(move || write_down(&notes));
    sender
});

enum Note {
    Line(Vec<u8>),
    /// To be told once everything before is written.
    End(SyncSender<()>),
}

fn write_down(notes: &Receiver<Note>) {
    for note in notes {
        match note {
            Note::Line(line) => {
                if io::stderr().write_all(&line).is_err() {
                    LOST.fetch_add(1, Relaxed);
                }
            }
            Note::End(written) => _ = written.send(()),
        }
    }
}

/// Prints a line, as `println!` does, but fails where that panics.
macro_rules! say {
    ($($line:tt)*) => { $crate::cli::output::print_line(format_args!($($line)*)) };
}
pub(super) use say;

pub(super) fn print_line(line: Arguments<'_>) -> Result<(), Failure> {
    writeln!(io::stdout().lock(), "{line}").map_err(|error| unwritten(&error))
}

/// Prints bytes that end with a line break, or nothing.
pub(super) fn print_bytes(lines: &[u8]) -> Result<(), Failure> {
    io::stdout().lock().write_all(lines).map_err(|error| unwritten(&error))
}

fn unwritten(error: &io::Error) -> Failure {
    match error.kind() {
        ErrorKind::BrokenPipe => Failure::Unread,
        _ => Failure::failed(format!("cannot write to standard output: {error}")),
    }
}

pub(super) fn print_json(value: &impl serde::Serialize) -> Result<(), Failure> {
    say!("{}", serde_json::to_string_pretty(value).map_err(Failure::failed)?)
}

/// A time as people read it, from milliseconds since the Unix epoch.
pub(super) fn time_text(at_ms: u64) -> String {
    let at = OffsetDateTime::from_unix_timestamp_nanos(i128::from(at_ms) * 1_000_000);
    at.ok().and_then(|at| at.format(&Rfc3339).ok()).unwrap_or_else(|| format!("{at_ms} ms"))
}

/// Says what went wrong.
pub(super) fn complain(message: &str) {
    // It cannot fail.
    let _ = Log.write_all(format!("rumour: {message}\n").as_bytes());
}

/// Waits until standard error has taken what was written to it, but not long.
#[expect(clippy::disallowed_methods, reason = "the process ends, and nothing of it runs any more")]
pub(super) fn finish() {
    let (written, heard) = sync_channel(1);
    let latest = Instant::now() + LAST_WORDS;
    while let Err(TrySendError::Full(_)) = WAITING.try_send(Note::End(written.clone())) {
        if Instant::now() > latest {
            return;
        }
        std::thread::sleep(LOOK_AGAIN);
    }
    let _ = heard.recv_timeout(LAST_WORDS);
}

/// How many lines were lost.
pub(super) fn lost() -> u64 {
    LOST.load(Relaxed)
}

/// Takes a line of the log at a time.
pub(super) struct Log;

impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if WAITING.try_send(Note::Line(line.to_vec())).is_err() {
            LOST.fetch_add(1, Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
