//! The subcommands and flags of `rumour snapshot`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::QueryArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Take a snapshot of a running cluster
    Create(QueryArgs),
    /// List the snapshots in a folder or a bucket, or those of the node at --admin
    List(ArchiveArgs),
    /// Verify a snapshot by reading all of it, locally or on the node at --admin
    Check {
        /// The snapshot's number [default: the latest]
        number: Option<u64>,
        #[command(flatten)]
        archive: ArchiveArgs,
    },
    /// Write a snapshot's keys into a running cluster as new writes, or make nodes that are waiting for other
    /// members form the cluster without them
    Restore(RestoreArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ArchiveArgs {
    /// Location of the snapshots: a folder, or s3://bucket/prefix [default: as in the configuration file]
    #[arg(long, env = "RUMOUR_SNAPSHOTS", value_name = "PLACE")]
    pub(crate) snapshots: Option<String>,
    /// File with the key that the snapshots were encrypted with
    #[arg(long, env = "RUMOUR_SNAPSHOT_KEY_FILE", value_name = "FILE")]
    pub(crate) snapshot_key_file: Option<PathBuf>,
    /// Configuration file of a node [default: ./rumour.toml if there is one]
    #[arg(long, env = "RUMOUR_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) ask: QueryArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// The snapshot's number [default: the latest]
    pub(crate) number: Option<u64>,
    /// Restore only keys with this prefix
    #[arg(long)]
    pub(crate) prefix: Option<String>,
    /// Replace existing keys
    #[arg(long)]
    pub(crate) overwrite: bool,
    /// Send the write-behind queue of the latest snapshot to the sources again, after all owners of some keys were lost
    #[arg(long)]
    pub(crate) replay_writes: bool,
    #[command(flatten)]
    pub(crate) ask: QueryArgs,
}
