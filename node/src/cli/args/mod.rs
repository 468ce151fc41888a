//! The commands and their flags.

mod run;
mod snapshot;

use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use clap::{Args, Parser, Subcommand};
use rumour::NodeId;

pub(crate) use self::run::{RedisKeys, RunArgs};
pub(crate) use self::snapshot::{ArchiveArgs, RestoreArgs, SnapshotCommand};
pub(crate) use super::admin_client::AdminArgs;
use super::bench::BenchArgs;
use super::client::ClientArgs;
use super::import::ImportArgs;

/// A peer-to-peer cache: peers take writes everywhere and end up equal.
#[derive(Debug, Parser)]
#[command(name = "rumour", version = rumour::VERSION, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Make a cluster key; every node of a cluster is given the same one
    Keygen(KeygenArgs),
    /// Run a node until it is told to stop (Ctrl-C or SIGTERM)
    Run(Box<RunArgs>),
    /// Run a cluster of several nodes in this process, on loopback, with a key of its own
    Demo(DemoArgs),
    /// Send Redis commands to a node: from the arguments, from standard input or at a prompt
    Cli(ClientArgs),
    /// Ask a running node how it and its cluster are
    Status(AskArgs),
    /// Watch the whole cluster in this terminal; into a pipe it is printed once
    Top(AskArgs),
    /// End with 0 if a node answers, and else with 1: for containers and scripts
    Health {
        /// Only if it serves as a member of its cluster
        #[arg(long)]
        ready: bool,
        #[command(flatten)]
        door: AdminArgs,
    },
    /// Ask a running node who the members of its cluster are, and what each of them takes
    Members(AskArgs),
    /// Ask a running node which members own which slots of the key space
    Slots(AskArgs),
    /// Have a running node hand its slots over to the others and leave its cluster for good
    Leave(AskArgs),
    /// Have a node keep its slots while it is away for some time, so that no data moves
    Maintenance(MaintenanceArgs),
    /// Ask a running node which configurations its cluster went through: who belonged to it when
    ConfigHistory(AskArgs),
    /// Have the cluster forget a member that is down and will not come back
    Forget(ForgetArgs),
    /// Ask a running node what has happened in its cluster lately
    Events(EventsArgs),
    /// Ask a running node which concurrent writes lost
    Conflicts(ConflictsArgs),
    /// Take, list, check or restore snapshots of the whole cluster
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Write the keys of an RDB file of Redis or Valkey to a running node
    Import(ImportArgs),
    /// Measure throughput and latency of a cluster, or of any other Redis address
    Bench(BenchArgs),
    /// Write what a node knows of itself and its cluster to a file, without secrets, keys or values
    Debug(DebugArgs),
    /// Check or print the settings that `run` would have
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Print a script that has a shell complete these commands
    Completions { shell: clap_complete::Shell },
    /// Write manual pages to a folder
    Man { folder: PathBuf },
}

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Read the settings and every file that they name, and start nothing
    Check(Box<RunArgs>),
    /// Print every setting, and where it is from
    Print {
        #[command(flatten)]
        run: Box<RunArgs>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Print a JSON Schema of the configuration file, for editors
    Schema,
}

#[derive(Debug, Args)]
pub(crate) struct KeygenArgs {
    /// Write the key to this new file, readable by its owner alone, instead of to standard output
    #[arg(long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
    /// Make a key that can take the place of the one in this file while the cluster runs
    #[arg(long, value_name = "FILE")]
    pub(crate) after: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// How many nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=50))]
    pub(crate) nodes: u16,
    /// Node i, counted from 0, has its peer port at this plus 10 i, Redis one above and admin two above
    #[arg(long, default_value_t = 7400, value_parser = clap::value_parser!(u16).range(1024..))]
    pub(crate) base_port: u16,
}

#[derive(Debug, Args)]
pub(crate) struct MaintenanceArgs {
    /// For how long from now on, such as 15m, and a day at most; "off" ends it
    #[arg(value_parser = time_or_off)]
    pub(crate) time: Duration,
    /// The member [default: the one that is asked]
    #[arg(long)]
    pub(crate) node: Option<NodeId>,
    #[command(flatten)]
    pub(crate) ask: AskArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DebugArgs {
    /// The new file
    #[arg(long, default_value = "rumour-debug.json", value_name = "FILE")]
    pub(crate) out: PathBuf,
    #[command(flatten)]
    pub(crate) door: AdminArgs,
}

/// Whom to ask, and how to print the answer.
#[derive(Debug, Args)]
pub(crate) struct AskArgs {
    #[command(flatten)]
    pub(crate) door: AdminArgs,
    /// Print JSON; what is followed comes as one object a line
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    #[command(flatten)]
    pub(crate) ask: AskArgs,
    /// Print what happens from now on, conflicts included, until interrupted
    #[arg(long)]
    pub(crate) follow: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ForgetArgs {
    /// The member's name; any other member may be asked
    pub(crate) node: String,
    #[command(flatten)]
    pub(crate) ask: AskArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ConflictsArgs {
    #[command(flatten)]
    pub(crate) ask: AskArgs,
    /// Print each conflict as it happens, with both values, until interrupted
    #[arg(long)]
    pub(crate) follow: bool,
}

pub(super) fn size(text: &str) -> Result<ByteSize, String> {
    text.parse().map_err(|_| "give a number of bytes, or one with a unit such as 512mb or 2gib".to_owned())
}

fn time_or_off(text: &str) -> Result<Duration, String> {
    match text.to_ascii_lowercase().as_str() {
        "off" => Ok(Duration::ZERO),
        time => {
            humantime::parse_duration(time).map_err(|_| "give a time such as 15m or 2h, or off".to_owned())
        }
    }
}
