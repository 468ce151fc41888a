//! The progress display.

use std::io::{IsTerminal, Write as _};
use std::time::{Duration, Instant};

use super::output::complain;

/// Shows progress on standard error: one redrawn line on a terminal, periodic lines otherwise.
pub(super) struct Bar {
    terminal: bool,
    shown: Option<Instant>,
}

impl Bar {
    const TERMINAL_PERIOD: Duration = Duration::from_millis(100);
    const LOG_PERIOD: Duration = Duration::from_secs(10);
    const CELLS: usize = 30;

    pub(super) fn new() -> Self {
        Self {
            terminal: std::io::stderr().is_terminal(),
            shown: (!std::io::stderr().is_terminal()).then(now),
        }
    }

    /// Shows that the share `done` of the work is finished, unless it showed something a moment ago.
    pub(super) fn show(&mut self, done: f64, line: std::fmt::Arguments<'_>) {
        let period = if self.terminal { Self::TERMINAL_PERIOD } else { Self::LOG_PERIOD };
        if self.shown.is_some_and(|shown| shown.elapsed() < period) {
            return;
        }
        self.shown = Some(now());
        if self.terminal {
            let filled = (Self::CELLS as f64 * done) as usize;
            let bar = "#".repeat(filled);
            _ = write!(std::io::stderr(), "\r[{bar:<width$}] {line}", width = Self::CELLS);
            let _ = std::io::stderr().flush();
        } else {
            complain!("{line}");
        }
    }

    pub(super) fn clear(&self) {
        if self.terminal {
            _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "paces the progress display, which has no influence on a run")]
fn now() -> Instant {
    Instant::now()
}
