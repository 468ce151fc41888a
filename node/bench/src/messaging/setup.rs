//! Starts the two systems, applies a load to them in turn, and turns the rounds into rows.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};

use super::Args;
use crate::support::interrupt;
use crate::support::load::Load;
use crate::support::peers::{Fleet, Peer, Size};
use crate::support::protocol::{Batch, Digits, Protocol, Request};
use crate::support::rounds::Rounds;

pub(crate) const CONNECTIONS: usize = 50;
pub(crate) const PIPELINE: usize = 16;

pub(crate) struct Setup<'a> {
    pub(crate) args: &'a Args,
    valkey: Peer,
    /// How long a rate is measured in each round.
    pub(crate) window: Duration,
}

/// The running servers of rumour or of Valkey.
pub(crate) struct System {
    peer: Peer,
    pub(crate) fleet: Fleet,
}

/// The number of nodes, and the number of copies that Valkey waits for after each pipeline. Rumour waits for
/// all copies of a routed write without being asked.
#[derive(Clone, Copy)]
pub(crate) struct Layout {
    pub(crate) nodes: usize,
    pub(crate) awaited_copies: usize,
    pub(crate) label: &'static str,
}

impl Layout {
    pub(crate) const SINGLE: Self = Self { nodes: 1, awaited_copies: 1, label: "1 node" };
    pub(crate) const REPLICATED: Self = Self { nodes: 3, awaited_copies: 1, label: "3 nodes" };
    pub(crate) const AWAITED: Self = Self { nodes: 3, awaited_copies: 3, label: "3 nodes, WAIT 2" };
    pub(crate) const ALL: [Self; 3] = [Self::SINGLE, Self::REPLICATED, Self::AWAITED];
}

impl<'a> Setup<'a> {
    pub(crate) fn new(args: &'a Args, valkey: Peer) -> Result<Self> {
        let window = Duration::try_from_secs_f64(args.seconds).context("--seconds is not a duration")?;
        Ok(Self { args, valkey, window })
    }

    /// Starts rumour with `rumour_args`, and Valkey. Every server holds a copy of each key, and the first is
    /// the primary.
    pub(crate) fn start(&self, layout: Layout, rumour_args: &[&str]) -> Result<[System; 2]> {
        let size = Size { nodes: layout.nodes, replicas: layout.nodes, bytes: 0, limit_bytes: None };
        let mut fleet = Fleet::start_rumour(&self.args.rumour.path, size, rumour_args)?;
        fleet.put_primary_first()?;
        Ok([
            System { peer: Peer::Rumour, fleet },
            System { peer: self.valkey, fleet: Fleet::start(self.valkey, size)? },
        ])
    }

    /// Measures the systems in turn, for the chosen number of rounds.
    pub(crate) fn alternate<const FIGURES: usize>(
        &self,
        systems: &[System; 2],
        measure: impl Fn(&System) -> Result<[f64; FIGURES]>,
    ) -> Result<[Rounds; FIGURES]> {
        Rounds::alternate(self.args.rounds, systems, measure)
    }
}

impl System {
    /// Encodes one pipeline, which for Valkey ends with `WAIT` if the layout requires it.
    pub(crate) fn batch(&self, layout: Layout, requests: impl Iterator<Item = Request>) -> Batch {
        Batch::new(Protocol::Redis, requests, self.pipeline_end(layout).as_deref())
    }

    pub(crate) fn pipeline_end(&self, layout: Layout) -> Option<String> {
        self.peer.end(layout.awaited_copies)
    }

    /// Repeats `batch` for the time `lasts`, or else until every key has been sent. Returns the requests per
    /// second, once replication has finished and cannot slow down the next measurement.
    pub(crate) fn rate(
        &self,
        addr: SocketAddr,
        connections: usize,
        batch: Batch,
        keys: &[Digits],
        lasts: Option<Duration>,
    ) -> Result<f64> {
        interrupt::check()?;
        let (protocol, batches) = (Protocol::Redis, &[batch]);
        let load = Load {
            addr,
            protocol,
            may_miss: false,
            prelude: None,
            connections,
            threads: 1,
            batches,
            keys,
            lasts,
        };
        let outcome = load.run().with_context(|| self.peer.name())?;
        self.fleet.settle()?;
        Ok(outcome.requests as f64 / outcome.took.as_secs_f64())
    }
}
