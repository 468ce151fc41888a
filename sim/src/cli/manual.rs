//! `rumour-sim completions` and `rumour-sim man`.

use std::path::Path;
use std::process::ExitCode;

use clap::CommandFactory as _;
use clap_complete::Shell;

use super::Arguments;
use super::output::{complain, say};

pub(super) fn completions(shell: Shell) -> ExitCode {
    // Generate into a buffer, because `clap_complete` panics on write errors.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "rumour-sim", &mut script);
    // For bash, `clap_complete` escapes the hyphen of the name in two ways, so that no subcommand would match.
    let script = String::from_utf8_lossy(&script).replace("rumour__subcmd__sim", "rumour__sim");
    say!("{}", script.trim_end());
    ExitCode::SUCCESS
}

pub(super) fn man(folder: &Path) -> ExitCode {
    let written =
        std::fs::create_dir_all(folder).and_then(|()| clap_mangen::generate_to(Arguments::command(), folder));
    if let Err(error) = written {
        complain!("error: cannot write to {}: {error}", folder.display());
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
