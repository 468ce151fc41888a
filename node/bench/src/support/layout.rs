//! The arrangements of servers and clients in which rumour is compared with Valkey.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::Result;
use clap::ValueEnum;

use super::peers::{Fleet, Peer, Size};

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Layout {
    /// One server.
    #[value(alias = "one")]
    Single,
    /// Three nodes at One, beside a primary with two replicas.
    Three,
    /// Three nodes at Quorum. For Valkey, WAIT 1 follows each pipeline of writes.
    Quorum,
    /// Three nodes at Quorum, without pipelines.
    QuorumUnpiped,
    /// Five nodes with three copies of each key, used through one node, beside a primary with two replicas.
    Five,
    /// Five nodes beside five primaries with two replicas each. The clients are cluster-aware.
    Cluster,
    /// Three servers with room for half of the keys.
    Full,
    /// Three nodes, with a third of the clients at each. Valkey's clients all use its primary.
    Writers,
    /// The primary of three nodes with --route all. For Valkey, WAIT 2 follows each pipeline of writes.
    Routed,
    /// Three nodes with --route all, used through a node that is not the primary.
    RoutedRemote,
    /// The primary of three nodes with --preset one-redis. For Valkey, WAIT 2 follows each pipeline of writes.
    Preset,
}

impl Layout {
    /// Returns the number of rumour's nodes.
    pub(crate) fn nodes(self) -> usize {
        match self {
            Self::Single => 1,
            Self::Five | Self::Cluster => 5,
            _ => 3,
        }
    }

    /// Returns the number of copies that have a write before it is answered.
    pub(crate) fn awaited_copies(self) -> usize {
        match self {
            Self::Quorum | Self::QuorumUnpiped => 2,
            Self::Routed | Self::RoutedRemote | Self::Preset => 3,
            _ => 1,
        }
    }

    pub(crate) fn pipeline(self) -> usize {
        if self == Self::QuorumUnpiped { 1 } else { 16 }
    }

    /// Starts the servers of one side. `bytes` is the size of all keys, which only full servers need to know.
    pub(crate) fn start(self, peer: Peer, rumour: &Path, rumour_args: &[&str], bytes: u64) -> Result<Fleet> {
        let nodes = self.nodes();
        let limit_bytes = (self == Self::Full).then_some(bytes / 2 + peer.empty_bytes());
        let size = Size { nodes, replicas: nodes.min(3), bytes, limit_bytes };
        let routing = match (peer, self) {
            (Peer::Rumour, Self::Routed | Self::RoutedRemote) => ["--route", "all"].as_slice(),
            // The preset's own Sentinel port is in the range that outgoing connections use.
            (Peer::Rumour, Self::Preset) => &["--preset", "one-redis", "--sentinel", "off"],
            (Peer::Rumour, _) => return Fleet::start_rumour(rumour, size, rumour_args),
            (_, Self::Cluster) => return Fleet::start_sharded(peer, size),
            _ => return Fleet::start(peer, size),
        };
        let mut fleet = Fleet::start_rumour(rumour, size, &[routing, rumour_args].concat())?;
        fleet.put_primary_first()?;
        Ok(fleet)
    }

    /// Returns the address for each group of clients.
    pub(crate) fn client_addrs(self, fleet: &Fleet) -> Vec<SocketAddr> {
        let addrs = fleet.addrs();
        match self {
            Self::Writers => addrs.into_iter().cycle().take(self.nodes()).collect(),
            Self::RoutedRemote => vec![addrs[addrs.len() - 1]],
            _ => vec![addrs[0]],
        }
    }

    /// Parses one of the layouts that need no special client.
    pub(crate) fn parse_plain(text: &str) -> Result<Self, &'static str> {
        match Self::from_str(text, true) {
            Ok(layout @ (Self::Single | Self::Three | Self::Five | Self::Preset)) => Ok(layout),
            _ => Err("choose single, three, five or preset"),
        }
    }
}
