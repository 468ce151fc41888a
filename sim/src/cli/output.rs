//! Printing to standard output and standard error.

use serde::Serialize;

/// Like `println!`, but drops the line instead of panicking if the output is closed or full.
macro_rules! say {
    ($($line:tt)*) => { { use std::io::Write as _; _ = writeln!(std::io::stdout(), $($line)*); } };
}

/// Like `say!`, but for standard error.
macro_rules! complain {
    ($($line:tt)*) => { { use std::io::Write as _; _ = writeln!(std::io::stderr(), $($line)*); } };
}

pub(super) use {complain, say};

pub(super) fn print_json(value: &impl Serialize) {
    match serde_json::to_string(value) {
        Ok(json) => say!("{json}"),
        Err(error) => complain!("error: cannot serialize the report as JSON: {error}"),
    }
}

/// Says whether a run had the expected trace hash, and returns that.
pub(super) fn repeated(hash: &str, expected: &str) -> bool {
    let same = hash.eq_ignore_ascii_case(expected);
    if same {
        complain!("the run was repeated exactly");
    } else {
        complain!(
            "error: the run diverged: its trace hash is {hash}, expected {expected}; build the same commit with \
             the same Cargo.lock"
        );
    }
    same
}

/// Returns the name that this program was invoked with, so that printed commands can be pasted.
pub(super) fn program() -> String {
    std::env::args().next().unwrap_or_else(|| "rumour-sim".to_owned())
}
