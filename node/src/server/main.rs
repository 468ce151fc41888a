//! The `rumour` command, which runs nodes and queries their status.

mod cli;

fn main() -> std::process::ExitCode {
    cli::main()
}
