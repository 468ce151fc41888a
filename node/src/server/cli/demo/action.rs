//! The commands that a running demo accepts.

use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};

#[derive(Debug, Subcommand, Serialize, Deserialize)]
pub(crate) enum Action {
    /// Show which nodes of a running demo are down or cut off
    Status,
    /// Stop nodes gracefully, as SIGTERM would
    Stop(Selection),
    /// Stop nodes at once, as a crash would
    Kill(Selection),
    /// Start nodes again, and wait until they serve
    Start(Selection),
    /// Cut these nodes off from all others; clients still reach them
    Partition(Selection),
    /// End all partitions
    Heal,
}

#[derive(Debug, Args, Serialize, Deserialize)]
pub(crate) struct Selection {
    /// Names or numbers, such as node-2 or 2
    #[arg(required = true, value_name = "NODE", value_parser = parse_node)]
    indexes: Vec<usize>,
}

impl Selection {
    /// Returns the selected indexes, or an error if a demo of `count` nodes lacks one of them.
    pub(super) fn among(self, count: usize) -> Result<Vec<usize>, String> {
        match self.indexes.iter().find(|index| **index >= count) {
            Some(index) => Err(format!("there is no node-{index}: the last node is node-{}", count - 1)),
            None => Ok(self.indexes),
        }
    }
}

fn parse_node(text: &str) -> Result<usize, &'static str> {
    text.strip_prefix("node-").unwrap_or(text).parse().map_err(|_| "expected a node such as node-2 or 2")
}
