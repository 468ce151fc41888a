//! Reads actions from the demo's standard input. The demo keeps running when that input ends.

use std::io::{self, BufRead, IsTerminal, Read};
use std::net::SocketAddr;
use std::time::Duration;

use clap::Parser;

use super::Action;
use super::control::{self, MESSAGE_BYTES_LIMIT};
use crate::cli::output::complain;

/// How often a demo in the background checks whether it has its terminal again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Parser)]
#[command(multicall = true)]
struct Line {
    #[command(subcommand)]
    action: Action,
}

/// Sends each line to the control port at `addr`. Blocks its thread.
#[expect(clippy::disallowed_methods, reason = "this thread has no runtime, and nothing else to do")]
pub(super) fn read_actions(addr: SocketAddr) {
    // SIGTTIN suspends a background process that reads its terminal. With the signal blocked, the read fails instead.
    #[cfg(unix)]
    if nix::sys::signal::SigSet::from(nix::sys::signal::Signal::SIGTTIN).thread_block().is_err() {
        return;
    }
    loop {
        let mut line = String::new();
        match io::stdin().lock().take(MESSAGE_BYTES_LIMIT).read_line(&mut line) {
            Err(_) if io::stdin().is_terminal() => std::thread::sleep(RECHECK_INTERVAL),
            Ok(0) | Err(_) => return,
            Ok(bytes) if bytes as u64 == MESSAGE_BYTES_LIMIT => {
                complain("a line is too long, so the demo ignores standard input from now on");
                return;
            }
            Ok(_) if line.trim().is_empty() => {}
            Ok(_) => run_line(addr, &line),
        }
    }
}

fn run_line(addr: SocketAddr, line: &str) {
    match Line::try_parse_from(line.split_whitespace()) {
        Ok(Line { action }) => {
            if let Err(failure) = control::send(addr, &action) {
                complain(&failure.into_text());
            }
        }
        // This also prints the help. A closed pipe is not an error.
        Err(error) => _ = error.print(),
    }
}
