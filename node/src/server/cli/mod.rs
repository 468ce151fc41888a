//! The command line. Exit codes: 0 done, 1 failed, 2 wrong usage; errors are one line on standard error.

mod admin_client;
mod advice;
mod arenas;
mod args;
mod bench;
mod client;
mod client_tls;
mod config;
mod configuration;
mod conflicts;
mod debug;
mod demo;
mod events;
mod export;
mod files;
mod import;
mod inspection;
mod keygen;
mod leave;
mod left_out;
mod local_node;
mod locks;
mod logging;
mod maintenance;
mod malloc_trim;
mod manual;
mod members;
mod operation;
mod otlp;
mod output;
mod redis_client;
mod reload;
mod resident_ceiling;
mod retries;
mod run;
mod server;
mod signals;
mod snapshot;
mod sourced_keys;
mod status;
mod top;

use std::process::ExitCode;

use clap::builder::Resettable;
use clap::error::{ContextKind, ErrorKind};
use clap::{ArgMatches, CommandFactory, FromArgMatches};
use rumour::secrets;
use rumour::settings::written::Written;
use rumour::settings::{SettingsError, credentials, text_file};

use args::{Cli, Command};

/// The reason why a command did not complete.
enum Failure {
    /// The command failed: exit code 1.
    Failed(String),
    /// The command was invoked incorrectly: exit code 2.
    Usage(String),
    /// The command failed and has already printed the reason: exit code 1.
    Reported,
    /// The reader closed standard output: exit code 0.
    Unread,
}

impl Failure {
    fn failed(error: impl std::fmt::Display) -> Self {
        Self::Failed(error.to_string())
    }

    fn usage(error: impl std::fmt::Display) -> Self {
        Self::Usage(error.to_string())
    }

    fn into_text(self) -> String {
        match self {
            Self::Failed(text) | Self::Usage(text) => text,
            Self::Reported => "a command failed".to_owned(),
            Self::Unread => "standard output is closed".to_owned(),
        }
    }
}

impl From<rumour::NodeError> for Failure {
    fn from(error: rumour::NodeError) -> Self {
        match error {
            rumour::NodeError::Config(_) | rumour::NodeError::NoIdentity => Self::usage(error),
            _ => Self::failed(error),
        }
    }
}

impl From<SettingsError> for Failure {
    fn from(error: SettingsError) -> Self {
        match error {
            SettingsError::Usage(text) => Self::Usage(text),
            SettingsError::Failed(text) => Self::Failed(text),
        }
    }
}

pub(crate) fn main() -> ExitCode {
    let parsed = settings_in(Cli::command()).try_get_matches();
    let code = match parsed.and_then(|matches| Ok((Cli::from_arg_matches(&matches)?, matches))) {
        Ok((cli, matches)) => execute(cli.command, &Written::by(innermost(&matches))),
        Err(error) => usage_error(&error),
    };
    output::finish();
    code
}

/// Makes `command` and its subcommands treat empty environment variables as unset. The help omits the values of
/// variables, which may be secrets.
fn settings_in(command: clap::Command) -> clap::Command {
    let is_empty =
        |arg: &clap::Arg| arg.get_env().and_then(std::env::var_os).is_some_and(|value| value.is_empty());
    let command = command.mut_args(|arg| if is_empty(&arg) { arg.env(Resettable::Reset) } else { arg });
    command.mut_args(|arg| arg.hide_env_values(true)).mut_subcommands(settings_in)
}

fn innermost(matches: &ArgMatches) -> &ArgMatches {
    matches.subcommand().map_or(matches, |(_, matches)| innermost(matches))
}

/// Runs a command. `written` holds the node settings from its flags and the environment.
fn execute(command: Command, written: &Written) -> ExitCode {
    let outcome = match command {
        Command::Keygen(args) => keygen::keygen(&args),
        Command::Token(args) => local_node::token(&args),
        Command::Status(args) => status::status(&args),
        Command::Members(args) => members::members(&args),
        Command::Slots(args) => members::slots(&args),
        Command::Inspect(args) => inspection::inspect(&args),
        Command::Verify(args) => inspection::verify(&args),
        Command::Leave(args) => leave::leave(&args),
        Command::ConfigHistory(args) => configuration::history(&args),
        Command::Forget(args) => configuration::forget(&args),
        Command::Events(args) => events::events(&args),
        Command::Conflicts(args) => conflicts::conflicts(&args),
        Command::Snapshot(command) => snapshot::snapshot(command, written),
        Command::Cli(args) => client::run(&args),
        Command::Import(args) => import::run(&args),
        Command::Export(args) => export::run(&args),
        Command::Run(_) => run::run(written),
        Command::Config(command) => config::config(&command, written),
        Command::Top(args) => top::top(&args),
        Command::Health { door, ready } => status::health(&door, ready),
        Command::Maintenance(args) => maintenance::maintenance(&args),
        Command::Locks(args) => locks::locks(&args),
        Command::Debug(args) => debug::debug(&args),
        Command::Bench(args) => bench::bench(&args),
        Command::Completions { shell } => manual::completions(shell),
        Command::Man { folder } => manual::man(&folder),
        Command::Demo(args) => demo::demo(&args),
    };
    let (code, message) = match outcome {
        Ok(()) | Err(Failure::Unread) => return ExitCode::SUCCESS,
        Err(Failure::Reported) => return ExitCode::FAILURE,
        Err(Failure::Failed(message)) => (1, message),
        Err(Failure::Usage(message)) => (2, message),
    };
    output::complain(&secrets::redact(&message));
    ExitCode::from(code)
}

/// Prints help and version unchanged, and shortens any other clap error to one line.
fn usage_error(error: &clap::Error) -> ExitCode {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            // A closed pipe is not an error.
            let _ = error.print();
            ExitCode::SUCCESS
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            let _ = error.print();
            ExitCode::from(2)
        }
        _ => {
            let text = without_secrets(error);
            let problem: Vec<&str> =
                text.lines().map(str::trim).take_while(|line| !line.is_empty()).collect();
            let problem = problem.join(" ");
            let command = named_command();
            let tip = habit_tip(error, &command).or_else(|| {
                Some(text.lines().find_map(|line| line.trim().strip_prefix("tip: "))?.to_owned())
            });
            let tip = tip.map_or_default(|tip| format!("; {tip}"));
            output::complain(&format!(
                "{}{tip} (see `{command} --help`)",
                problem.trim_start_matches("error: ")
            ));
            ExitCode::from(2)
        }
    }
}

/// Returns the program's name with the subcommands that the arguments begin with.
fn named_command() -> String {
    let root = Cli::command();
    let mut command = &root;
    let mut words = vec![root.get_name()];
    for word in std::env::args_os().skip(1) {
        let Some(subcommand) = command.find_subcommand(word) else { break };
        words.push(subcommand.get_name());
        command = subcommand;
    }
    words.join(" ")
}

/// Names our flag for one that other programs have. Clap would suggest a flag with a similar spelling instead.
fn habit_tip(error: &clap::Error, command: &str) -> Option<String> {
    if command != "rumour run" && !command.starts_with("rumour config ") {
        return None;
    }
    let flags = match error.get(ContextKind::InvalidArg)?.to_string().as_str() {
        "--join" | "--peer" | "--peers" => "--seed",
        "--bind" | "--port" => "--listen for its peers, and --redis for its clients",
        _ => return None,
    };
    Some(format!("a node takes {flags}"))
}

/// Returns the text of a clap error. If a flag got a file's contents instead of its path, the shell may have split
/// them, and clap then quotes their second word.
fn without_secrets(error: &clap::Error) -> String {
    let mut text = secrets::redact(&error.to_string());
    let words = Vec::from_iter(std::env::args_os().map(|word| word.to_string_lossy().into_owned()));
    for [flag, value, next] in words.array_windows() {
        if flag.ends_with("-file") && !secrets::is_evidently_path(value.as_ref()) && !next.starts_with("--") {
            text = text.replace(&format!("'{next}'"), &format!("'{}'", secrets::MASK));
        }
    }
    text
}

/// Runs `task` on a new runtime. Does not wait for blocking threads afterwards, because one may be stuck in a
/// DNS lookup.
fn run_nodes(task: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    malloc_trim::disable_fast_bins();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().enable_all().build().map_err(Failure::failed)?;
    let outcome = runtime.block_on(task);
    runtime.shutdown_background();
    outcome
}
