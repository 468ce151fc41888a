//! The commands and their flags.

#[cfg(test)]
mod reference;
mod snapshot;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use rumour::NodeId;
pub(crate) use rumour::settings::args::RunArgs;

pub(crate) use self::snapshot::{ArchiveArgs, RestoreArgs, SnapshotCommand};
pub(crate) use super::admin_client::AdminArgs;
use super::bench::BenchArgs;
use super::client::ClientArgs;
use super::demo::Action;
use super::export::ExportArgs;
use super::import::ImportArgs;
use super::inspection::InspectArgs;

/// A peer-to-peer cache: every node accepts writes, and all replicas converge.
#[derive(Debug, Parser)]
#[command(name = "rumour", version = rumour::VERSION, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Generate a cluster key; all nodes of a cluster use the same one
    Keygen(KeygenArgs),
    /// Print the token for the admin page of the node in this folder
    Token(TokenArgs),
    /// Run a node until it receives Ctrl-C or SIGTERM
    Run(Box<RunArgs>),
    /// Run a cluster of several nodes in this process, on loopback, or make its nodes fail
    Demo(DemoArgs),
    /// Send Redis commands to a node: from the arguments, from standard input or at a prompt
    Cli(ClientArgs),
    /// Show the status of a running node and its cluster
    Status(StatusArgs),
    /// Watch the whole cluster in this terminal; prints once if the output is a pipe
    Top(QueryArgs),
    /// Exit with 0 if a node responds and with 1 otherwise; for containers and scripts
    Health {
        /// Succeed only if the node is serving as a member of its cluster
        #[arg(long)]
        ready: bool,
        #[command(flatten)]
        door: AdminArgs,
    },
    /// List the members of the cluster and their shares of the data
    Members(QueryArgs),
    /// Show which members own which slots of the key space
    Slots(QueryArgs),
    /// Show each owner's copy of a key, and whether they agree; repairs nothing
    Inspect(InspectArgs),
    /// Compare all keys between their owners, and exit with 0 if they agree; repairs nothing
    Verify(QueryArgs),
    /// Make a running node hand over its slots and leave its cluster permanently
    Leave(QueryArgs),
    /// Let a node keep its slots during planned downtime, so that no data moves
    Maintenance(MaintenanceArgs),
    /// Show the cluster's past configurations: which nodes were members, and when
    ConfigHistory(QueryArgs),
    /// Remove a member that is permanently down from the cluster
    Forget(ForgetArgs),
    /// Show the voters of the lock group, and the holders and waiters of locks
    Locks(LocksArgs),
    /// Show recent cluster events
    Events(EventsArgs),
    /// Show concurrent writes that lost a conflict
    Conflicts(ConflictsArgs),
    /// Take, list, check or restore snapshots of the whole cluster
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Import the keys of a Redis or Valkey RDB file into a running node
    Import(ImportArgs),
    /// Export the keys of a running cluster to an RDB file for Redis or Valkey
    Export(ExportArgs),
    /// Measure throughput and latency of a cluster, or of any other Redis address
    Bench(BenchArgs),
    /// Write diagnostics about a node and its cluster to a file, without secrets, keys or values
    Debug(DebugArgs),
    /// Check or print the settings that `run` would use
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Print a shell completion script
    Completions { shell: clap_complete::Shell },
    /// Write manual pages to a folder
    Man { folder: PathBuf },
}

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Validate the settings and the files they refer to, without starting a node
    Check(Box<RunArgs>),
    /// Print every setting and where its value comes from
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
    /// Write the key to this new file, readable only by its owner, instead of to standard output
    #[arg(long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
    /// Generate a key that can replace the one in this file while the cluster is running
    #[arg(long, value_name = "FILE")]
    pub(crate) after: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct TokenArgs {
    /// Derive the token from this cluster key [default: the node's settings, or ./cluster.key]
    #[arg(long, value_name = "FILE")]
    pub(crate) key_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// Number of nodes to start [default: 3]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=50))]
    pub(crate) nodes: Option<u16>,
    /// First port: node i, counted from 0, uses this plus 10 i for peers, the next port for Redis and the one
    /// after for admin. The demo accepts its commands on this TCP port
    #[arg(long, global = true, default_value_t = 7400, value_parser = clap::value_parser!(u16).range(1024..))]
    pub(crate) base_port: u16,
    #[command(subcommand)]
    pub(crate) action: Option<Action>,
}

#[derive(Debug, Args)]
pub(crate) struct LocksArgs {
    /// Change the lock group instead of showing it
    pub(crate) action: Option<LocksAction>,
    #[command(flatten)]
    pub(crate) ask: QueryArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum LocksAction {
    /// End the group. This deletes all locks, registers and strong keys
    Reset,
}

#[derive(Debug, Args)]
pub(crate) struct MaintenanceArgs {
    /// Duration from now, such as 15m, and at most one day; "off" ends maintenance
    #[arg(value_parser = time_or_off)]
    pub(crate) time: Duration,
    /// The member to put into maintenance [default: the node at --admin]
    #[arg(long)]
    pub(crate) node: Option<NodeId>,
    #[command(flatten)]
    pub(crate) ask: QueryArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DebugArgs {
    /// Output file, which must not exist yet
    #[arg(long, default_value = "rumour-debug.json", value_name = "FILE")]
    pub(crate) out: PathBuf,
    #[command(flatten)]
    pub(crate) door: AdminArgs,
}

/// The node to query, and the output format.
#[derive(Debug, Args)]
pub(crate) struct QueryArgs {
    #[command(flatten)]
    pub(crate) door: AdminArgs,
    /// Print JSON; streamed output has one object per line
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) ask: QueryArgs,
    /// Print the full report, with the internal counters [default in a pipe]
    #[arg(long, short, conflicts_with = "json")]
    pub(crate) verbose: bool,
}

#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    #[command(flatten)]
    pub(crate) ask: QueryArgs,
    /// Print new events, including conflicts, until interrupted
    #[arg(long)]
    pub(crate) follow: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ForgetArgs {
    /// Name of the member to remove, or HOST:PORT of a silent seed to start without; the request may go to any other node
    pub(crate) node: String,
    #[command(flatten)]
    pub(crate) ask: QueryArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ConflictsArgs {
    #[command(flatten)]
    pub(crate) ask: QueryArgs,
    /// Print each conflict as it happens, with both values, until interrupted
    #[arg(long)]
    pub(crate) follow: bool,
}

fn time_or_off(text: &str) -> Result<Duration, String> {
    match text.to_ascii_lowercase().as_str() {
        "off" => Ok(Duration::ZERO),
        time => humantime::parse_duration(time)
            .map_err(|_| "expected a duration such as 15m or 2h, or off".to_owned()),
    }
}
