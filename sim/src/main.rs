//! The binary `rumour-sim`: lists, runs, sweeps, compares and replays scenarios.
//!
//! Exit codes: 0 for success, 1 if a rule or an expectation was violated or the run could not be executed, 2 for a usage error or a mistake in a scenario file.

mod cli;

use std::process::ExitCode;

use clap::Parser as _;

fn main() -> ExitCode {
    cli::Arguments::parse().execute()
}
