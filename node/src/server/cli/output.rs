//! Standard output and standard error. A stalled reader or a full disk never stops or blocks a node.

use std::fmt::Arguments;
use std::io::{self, ErrorKind, Write};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::{Duration, Instant};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::Failure;

/// The maximum number of lines queued for standard error.
const WAITING_LIMIT: usize = 1024;
/// How long an exiting process waits for the queued lines.
const LAST_WORDS: Duration = Duration::from_secs(1);
const RECHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The number of lines lost because writing to standard error failed or the queue was full.
static LOST: AtomicU64 = AtomicU64::new(0);
/// The queue of a dedicated thread that writes to standard error, because a write may block indefinitely.
static WAITING: LazyLock<SyncSender<Note>> = LazyLock::new(|| {
    let (sender, notes) = sync_channel(WAITING_LIMIT);
    // If the thread cannot be spawned, the receiver is dropped and all lines count as lost.
    let _ = std::thread::Builder::new().name("standard-error".into()).spawn(move || write_queued(&notes));
    sender
});

enum Note {
    Line(Vec<u8>),
    /// A flush marker. The sender is notified once all earlier lines are written.
    End(SyncSender<()>),
}

fn write_queued(notes: &Receiver<Note>) {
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

/// Prints a line like `println!`, but returns an error instead of panicking.
macro_rules! outln {
    ($($line:tt)*) => { $crate::cli::output::print_line(format_args!($($line)*)) };
}
pub(super) use outln;

pub(super) fn print_line(line: Arguments<'_>) -> Result<(), Failure> {
    writeln!(io::stdout().lock(), "{line}").map_err(|error| unwritten(&error))
}

/// Prints `lines`, which must be empty or end with a line break.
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
    outln!("{}", serde_json::to_string_pretty(value).map_err(Failure::failed)?)
}

/// Formats milliseconds since the Unix epoch as an RFC 3339 time.
pub(super) fn time_text(at_ms: u64) -> String {
    let at = OffsetDateTime::from_unix_timestamp_nanos(i128::from(at_ms) * 1_000_000);
    at.ok().and_then(|at| at.format(&Rfc3339).ok()).unwrap_or_else(|| format!("{at_ms} ms"))
}

/// Queues a message for standard error, prefixed with the program name.
pub(super) fn complain(message: &str) {
    // Writing to `Log` never fails.
    let _ = Log.write_all(format!("rumour: {message}\n").as_bytes());
}

/// Waits briefly for the queued lines to be written to standard error.
#[expect(clippy::disallowed_methods, reason = "the process ends, and nothing of it runs any more")]
pub(super) fn finish() {
    let (written, completion) = sync_channel(1);
    let latest = Instant::now() + LAST_WORDS;
    while let Err(TrySendError::Full(_)) = WAITING.try_send(Note::End(written.clone())) {
        if Instant::now() > latest {
            return;
        }
        std::thread::sleep(RECHECK_INTERVAL);
    }
    let _ = completion.recv_timeout(LAST_WORDS);
}

/// Returns the number of lines that could not be written to standard error.
pub(super) fn lost() -> u64 {
    LOST.load(Relaxed)
}

/// A writer that queues each write as one line for standard error.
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
