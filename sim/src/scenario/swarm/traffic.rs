//! Bounds the traffic of a run by its writes, its duration and its faults.
//!
//! A cluster that sends the same data again and again still converges, so no other check notices that.

use crate::check::{WriteVolume, require_in};
use crate::harness::prelude::*;

/// The bytes per second from one node to another: those of an idle cluster, the heartbeats of primaries, and the polls
/// for confirmations while clients write.
const LINK_BYTES_PER_SECOND: u64 = 4_000;
/// The bytes of a write besides its key and state: its datagram, its acknowledgement, and the reads between two writes.
const WRITE_OVERHEAD_BYTES: u64 = 500;
/// The bytes of a copied key besides its name and state: its stamps, and its place in a sketch or listing.
const KEY_OVERHEAD_BYTES: u64 = 100;
/// The bytes with which two nodes recover if they have no keys: a handshake, the primaries and the progress of all slots.
const RECOVERY_OVERHEAD_BYTES: u64 = 200_000;
/// The bytes with which a debt names a key.
const DEBT_KEY_BYTES: u64 = 30;

/// The causes of a run's traffic.
#[derive(Debug)]
struct Causes {
    nodes: u64,
    seconds: u64,
    /// The faults and the starts of nodes.
    disruptions: u64,
    has_evicted: bool,
    volume: WriteVolume,
}

impl Causes {
    /// Every node may need each write once, and all data once after each disruption. That holds with partial ownership
    /// too, because a node that is no owner fetches the keys that its clients use.
    fn allowed_bytes(&self) -> u64 {
        let WriteVolume { writes, written_bytes, keys, data_bytes } = self.volume;
        let background = self.nodes * self.seconds * LINK_BYTES_PER_SECOND;
        let replication = written_bytes + writes * WRITE_OVERHEAD_BYTES;
        let refill = data_bytes + keys * KEY_OVERHEAD_BYTES + RECOVERY_OVERHEAD_BYTES;
        // Each node hands each peer its debts to all others, so that they survive its crash.
        let debts = if self.has_evicted { self.nodes * (self.nodes - 1) * keys * DEBT_KEY_BYTES } else { 0 };
        (self.nodes - 1) * (background + replication + self.disruptions * (refill + debts))
    }
}

/// Checks all traffic since the run began. `faults` is the number of faults that it has drawn.
pub(super) fn check(cluster: &Cluster, faults: u32) {
    let world = cluster.world();
    let has_evicted = cluster.ledger().lock().latest_eviction().is_some();
    let causes = Causes {
        nodes: cluster.all_nodes().count() as u64,
        seconds: world.trace().elapsed_ms().div_ceil(1_000),
        disruptions: u64::from(faults) + cluster.starts(),
        has_evicted,
        volume: cluster.ledger().lock().write_volume(),
    };
    let bytes = world.network().traffic().delivered_bytes;
    let allowed = causes.allowed_bytes();
    world.parameter("percent_of_traffic_bound", 100 * bytes / allowed);
    let checked =
        require_in("traffic follows the writes", format_args!("bytes for {causes:?}"), bytes, 0..=allowed);
    if let Err(Broken { rule, detail }) = checked {
        cluster.violation(rule, detail);
    }
}
