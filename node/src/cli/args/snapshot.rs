//! The subcommands and flags of `rumour snapshot`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::AskArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Have a running cluster take a snapshot
    Create(AskArgs),
    /// List the snapshots in a folder or a bucket, or those of the node at --admin
    List(ArchiveArgs),
    /// Read all of a snapshot to see that it is whole, or have the node at --admin do that
    Check {
        /// Its number [default: the latest]
        number: Option<u64>,
        #[command(flatten)]
        archive: ArchiveArgs,
    },
    /// Write keys of a snapshot anew into a running cluster, or have nodes that wait for other members found the cluster without them
    Restore(RestoreArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ArchiveArgs {
    /// Where they lie: a folder, or s3://bucket/prefix [default: as in the configuration file]
    #[arg(long, env = "RUMOUR_SNAPSHOTS", value_name = "PLACE")]
    pub(crate) snapshots: Option<String>,
    /// File with the key that they were encrypted with
    #[arg(long, env = "RUMOUR_SNAPSHOT_KEY_FILE", value_name = "FILE")]
    pub(crate) snapshot_key_file: Option<PathBuf>,
    /// Configuration file of a node [default: ./rumour.toml if there is one]
    #[arg(long, env = "RUMOUR_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) ask: AskArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The snapshot's number [default: the latest]
    pub(crate) number: Option<u64>,
    /// Only keys that begin like this
    #[arg(long)]
    pub(crate) prefix: Option<String>,
    /// Replace keys that are there
    #[arg(long)]
    pub(crate) overwrite: bool,
    /// Send the write-behind queue of the latest snapshot to the sources again, after all owners of some keys were lost
    #[arg(long)]
    pub(crate) replay_writes: bool,
    #[command(flatten)]
    pub(crate) ask: AskArgs,
}
