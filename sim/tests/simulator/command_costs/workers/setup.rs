//! The settings with which a worker is compared with a server.

use std::fmt;
use std::num::{NonZeroU16, NonZeroUsize};
use std::time::Duration;

use rumour::{NamespaceSettings, NodeBuilder, Partition, Route};
use rumour_sim::Simulation;

use crate::command_costs::HOUR;

pub(super) const SERVER: usize = 0;
/// All nodes before this one are servers.
pub(super) const WORKER: usize = 3;
pub(super) const MEMORY_LIMIT: usize = 1 << 20;
/// The start of every key of a sample, which is that of its hash tag.
const KEY_PREFIX: &str = "{";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Placement {
    Everywhere,
    TwoCopies,
    /// `--preset one-redis`, with which every server has every key.
    Preset,
}

#[derive(Clone, Copy)]
pub(super) struct Setup {
    pub(super) placement: Placement,
    pub(super) loads: bool,
    /// Whether the servers have evicted keys before the first sample.
    pub(super) evicts: bool,
    /// Whether the keys of all samples are strong.
    pub(super) is_strong: bool,
}

impl Setup {
    pub(super) const PLAIN: Self =
        Self { placement: Placement::Everywhere, loads: false, evicts: false, is_strong: false };

    pub(super) fn all_with(placement: Placement) -> impl Iterator<Item = Self> {
        (0..8).map(move |bits| Self {
            placement,
            loads: bits & 1 != 0,
            evicts: bits & 2 != 0,
            is_strong: bits & 4 != 0,
        })
    }

    pub(super) fn simulation(self) -> Simulation {
        let mut simulation = Simulation::new(1).nodes(WORKER + 1).wall_budget(HOUR);
        if self.placement == Placement::TwoCopies {
            simulation = simulation.replicas(NonZeroU16::new(2).unwrap());
        }
        simulation.configure(move |node, builder| {
            let builder = self.apply(builder);
            if node == WORKER { builder.own_nothing() } else { builder }
        })
    }

    fn apply(self, mut builder: NodeBuilder) -> NodeBuilder {
        // A new cluster grants no lock until the longest lease has passed.
        builder =
            builder.bootstrap_expect(NonZeroUsize::new(WORKER).unwrap()).lease_limit(Duration::from_secs(2));
        if self.placement == Placement::Preset {
            builder = builder.route(Route::All).partition(Partition::Majority);
        }
        if self.loads {
            builder = builder.load_by_default();
        }
        if self.evicts {
            builder = builder.max_memory(MEMORY_LIMIT as u64);
        }
        if self.is_strong {
            let namespace = NamespaceSettings::new("strong", KEY_PREFIX).strong().lease_limit(Duration::ZERO);
            builder = builder.namespace(namespace);
        }
        builder
    }
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.placement)?;
        for (is_on, name) in
            [(self.loads, "loading"), (self.evicts, "eviction"), (self.is_strong, "strong keys")]
        {
            if is_on {
                write!(f, ", {name}")?;
            }
        }
        Ok(())
    }
}
