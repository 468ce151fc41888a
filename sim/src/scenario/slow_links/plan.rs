//! The cluster, links, load and situation that a seed draws.

use crate::harness::prelude::*;

/// The node that takes all writes. It is alone in its zone, so it owns every key, and all its links are slow.
pub(super) const WRITER: usize = 0;

/// The reason why the [subject](LinkPlan::subject) lacks data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) enum Situation {
    Partition,
    Pause,
    Restart,
    Join,
    /// A partition during which the writer's log overflows.
    Overflow,
    /// A partition that closes the connections when about half of one large value has crossed.
    BrokenTransfer,
}

#[derive(Debug, Serialize)]
pub(super) struct LinkPlan {
    pub(super) situation: Situation,
    /// The zone of each node.
    pub(super) zones: Vec<Option<u8>>,
    /// The number of owners of each key. `None` means all nodes.
    owners: Option<NonZeroU16>,
    /// Bytes per second on each link between two zones.
    pub(super) bandwidth: u64,
    latency_ms: u64,
    /// The share of the bandwidth that writes, headers and background traffic use together.
    pub(super) load_percent: u64,
    pub(super) outage_s: u64,
    pub(super) large_key_bytes: u64,
    pub(super) edits_string: bool,
    whole_entry_bytes: usize,
    /// Whether the load has a list and a stream, whose commands need primaries.
    pub(super) routes: bool,
}

impl LinkPlan {
    pub(super) fn draw(world: &World, nodes_max: usize) -> Self {
        use Situation::{BrokenTransfer, Join, Overflow, Partition, Pause, Restart};
        let situations = [Partition, Pause, Restart, Join, Overflow, BrokenTransfer];
        let situation = situations[(world.seed() % situations.len() as u64) as usize];
        let mut rng = world.rng("slow links");
        let nodes = rng.random_range(3..=nodes_max.clamp(3, 5));
        let mut zones = Vec::from_iter((0..nodes).map(|_| Some(rng.random_range(1..=2))));
        zones[WRITER] = Some(0);

        // CPU time follows the bytes, so larger clusters get slower links, and long repairs get less load.
        let bandwidth = rng.random_range(400_000..=600_000_u64) / (nodes as u64 - 1);
        let load_percent = 10
            * rng.random_range(match situation {
                Partition => 6..=8,
                Overflow => 5..=6,
                Pause | Restart | Join => 1..=4,
                BrokenTransfer => 1..=2,
            });
        Self {
            situation,
            zones,
            owners: NonZeroU16::new(rng.random_range(3..=4)).filter(|_| rng.random_ratio(3, 4)),
            bandwidth,
            latency_ms: rng.random_range(10..=50),
            load_percent,
            // Connections close after 10 s of silence.
            outage_s: rng.random_range(if situation == BrokenTransfer { 14..=18 } else { 8..=20 }),
            large_key_bytes: bandwidth * rng.random_range(1..=4),
            edits_string: rng.random(),
            whole_entry_bytes: if rng.random() { 64 * 1024 } else { Tuning::default().whole_entry_bytes },
            routes: rng.random(),
        }
    }

    /// Returns the node that falls behind.
    pub(super) fn subject(&self) -> usize {
        self.zones.len() - 1
    }

    /// Returns the nodes in the subject's zone, and the others.
    pub(super) fn sides(&self) -> (Vec<usize>, Vec<usize>) {
        (0..self.zones.len()).partition(|node| self.zones[*node] == self.zones[self.subject()])
    }

    pub(super) fn starts_empty(&self) -> bool {
        matches!(self.situation, Situation::Restart | Situation::Join)
    }

    /// Returns whether both sides of a partition elect primaries, which change again when it heals.
    pub(super) fn has_takeovers(&self) -> bool {
        (self.routes || self.edits_string) && !self.starts_empty() && self.situation != Situation::Pause
    }

    /// Creates the cluster. It is not watched, because the models compare every member after every change.
    pub(super) fn cluster(&self, world: &World) -> Cluster {
        let mut tuning = Tuning { whole_entry_bytes: self.whole_entry_bytes, ..Tuning::default() };
        if self.situation == Situation::Overflow {
            // About three seconds of writes.
            tuning.outbox_keys_limit = self.bandwidth as usize / 1_500;
        }
        let world = self.owners.into_iter().fold(world.clone(), World::with_replicas);
        let cluster = Cluster::new(world, self.zones.len(), tuning, Writers::Anyone);
        cluster.stop_watching();
        cluster.trace_unwatched();
        cluster.place_in_zones(&self.zones);
        cluster
    }

    /// Gives the links between zones their delay, and this bandwidth.
    pub(super) fn set_links(&self, cluster: &Cluster, bandwidth: Option<NonZeroU64>) {
        let faults = LinkFaults::latency(self.latency_ms);
        let network = cluster.world().network();
        for from in 0..cluster.len() {
            for to in (0..cluster.len()).filter(|to| self.zones[*to] != self.zones[from]) {
                cluster.slow_down(from, to, Some(faults));
                network.set_bandwidth(cluster.address(from), cluster.address(to), bandwidth);
            }
        }
    }
}
