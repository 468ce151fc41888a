//! Measures the work that a cluster does during some time, so that checks can bound it.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use rumour::status::EvictionStatus;
use rumour::{Event, Status};

use super::Cluster;
use crate::check::{Checked, require_in};
use crate::net::Traffic;

pub(crate) const QUIET: &str = "an idle cluster goes quiet";

/// The requests that an idle node may send to each peer in a minute, by their kind in the wire protocol. It
/// sends no other kind, apart from those of sync sessions.
const REQUESTS_PER_MINUTE: [(u8, u64); 5] = [
    (6, 40),  // clock readings
    (23, 12), // maintenance windows
    (29, 18), // settlements of evictions
    (32, 12), // configuration progress
    (33, 7),  // leases
];
/// The bytes that an idle node may send to each peer in a second.
const BYTES_PER_SECOND: u64 = 2_600;
/// The request with which members watch their primaries once a command has been routed, and its bytes with the reply.
const HEARTBEAT: u8 = 2;
const HEARTBEAT_BYTES: u64 = 300;
const HEARTBEATS_PER_MINUTE: u64 = 150;
/// The request with which each follower then checks its primary once a second.
const AVAILABILITY_QUERY: u8 = 214;

/// A counter of the network, or the sum of one counter over the running nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Count {
    Bytes,
    Datagrams,
    /// Requests of one kind of the wire protocol.
    Requests(u8),
    Replicated,
    Applied,
    Overflowed,
    ReadRepairs,
    ReadRequests,
    /// Operations that too few owners answered or acknowledged.
    FailedOperations,
    Overtaken,
    Conflicts,
    Refusals,
    Sessions,
    FailedSessions,
    SyncSent,
    SyncReceived,
    Evicted,
    Purges,
    Purged,
    Repairs,
    ListedSlots,
}

impl Count {
    pub(crate) const SYNC_REQUESTS: Self = Self::Requests(3);
    pub(crate) const INVALIDATION_REQUESTS: Self = Self::Requests(14);
    /// The request with which a sync session asks for the writes that its peer has merged.
    pub(crate) const MERGED_REQUESTS: Self = Self::Requests(52);
}

/// The counters of a cluster at one moment.
struct Reading {
    /// The status of each running incarnation.
    nodes: BTreeMap<String, (Status, EvictionStatus)>,
    traffic: Traffic,
    requests: BTreeMap<u8, u64>,
}

/// A measurement in progress.
pub(crate) struct Meter {
    cluster: Cluster,
    start: Reading,
    /// The wall clock of each node at the start.
    start_ms: Vec<u64>,
}

/// The work that was done between the start of a [`Meter`] and one moment.
pub(crate) struct Work<'a> {
    start: &'a Reading,
    end: Reading,
}

impl Cluster {
    pub(crate) fn meter(&self) -> Meter {
        let start_ms = (0..self.len()).map(|node| self.clock(node).now_ms()).collect();
        Meter { cluster: self.clone(), start: self.reading(), start_ms }
    }

    fn reading(&self) -> Reading {
        let mut nodes = BTreeMap::new();
        self.with_running(|name, running| {
            nodes.insert(name.to_owned(), (running.node.status(), running.node.engine().eviction()));
        });
        Reading {
            nodes,
            traffic: self.world().network().traffic(),
            requests: self.shared.injector.requests(),
        }
    }
}

impl Meter {
    pub(crate) fn read(&self) -> Work<'_> {
        Work { start: &self.start, end: self.cluster.reading() }
    }

    /// Returns the events that a node has reported since the start.
    pub(crate) fn events(&self, node: usize) -> Vec<Event> {
        let events = self.cluster.engine(node).map_or_default(|engine| engine.recent_events());
        events.into_iter().filter(|one| one.at_ms > self.start_ms[node]).map(|one| one.event).collect()
    }
}

impl Work<'_> {
    pub(crate) fn get(&self, count: Count) -> u64 {
        let grown = |read: &dyn Fn(&Reading) -> u64| read(&self.end) - read(self.start);
        let of_nodes = |read: fn(&Status, &EvictionStatus) -> u64| {
            let at =
                |reading: &Reading, name| reading.nodes.get(name).map_or(0, |(one, other)| read(one, other));
            self.end.nodes.keys().map(|name| at(&self.end, name) - at(self.start, name)).sum()
        };
        match count {
            Count::Bytes => grown(&|reading| reading.traffic.delivered_bytes),
            Count::Datagrams => grown(&|reading| reading.traffic.sent),
            Count::Requests(kind) => grown(&|reading| reading.requests.get(&kind).copied().unwrap_or(0)),
            Count::Replicated => of_nodes(|status, _| status.replication.sent),
            Count::Applied => of_nodes(|status, _| status.replication.applied),
            Count::Overflowed => of_nodes(|status, _| status.replication.overflowed),
            Count::ReadRepairs => of_nodes(|status, _| status.replication.read_repairs),
            Count::ReadRequests => of_nodes(|_, eviction| eviction.recall_requests),
            Count::FailedOperations => {
                of_nodes(|status, _| status.replication.no_quorum + status.replication.unconfirmed)
            }
            Count::Overtaken => of_nodes(|status, _| status.replication.overtaken),
            Count::Conflicts => of_nodes(|status, _| status.conflicts),
            Count::Refusals => of_nodes(|status, _| {
                status.refused.values().sum::<u64>()
                    + status.replication.refused
                    + status.replication.too_large
            }),
            Count::Sessions => of_nodes(|status, _| status.sync.sessions),
            Count::FailedSessions => of_nodes(|status, _| status.sync.failed),
            Count::SyncSent => of_nodes(|status, _| status.sync.entries_sent + status.sync.entries_handed),
            Count::SyncReceived => of_nodes(|status, _| status.sync.entries_received),
            Count::Evicted => of_nodes(|status, _| status.memory.evicted),
            Count::Purges => of_nodes(|_, eviction| eviction.purges),
            Count::Purged => of_nodes(|_, eviction| eviction.purged),
            Count::Repairs => of_nodes(|_, eviction| eviction.repairs),
            Count::ListedSlots => of_nodes(|_, eviction| eviction.listed),
        }
    }

    /// Fails if the nodes have sent more than an idle cluster does in `seconds`. That includes `invalidations` requests
    /// that a fault has left behind, and heartbeats if the cluster `has_routed` a command.
    pub(crate) fn require_idle(&self, seconds: u64, invalidations: u64, has_routed: bool) -> Checked {
        let (nodes, sessions) = (self.end.nodes.len() as u64, self.get(Count::Sessions));
        let links = nodes * (nodes - 1);
        let heartbeats = u64::from(has_routed) * links * (HEARTBEATS_PER_MINUTE * (seconds + 1)).div_ceil(60);
        let queries = u64::from(has_routed) * (nodes - 1) * (seconds + 1);
        for &kind in self.end.requests.keys() {
            let rate =
                REQUESTS_PER_MINUTE.iter().find(|(known, _)| *known == kind).map_or(0, |(_, rate)| *rate);
            let allowed = match Count::Requests(kind) {
                Count::SYNC_REQUESTS => 2 * sessions + links,
                Count::MERGED_REQUESTS => sessions + links,
                Count::INVALIDATION_REQUESTS => invalidations,
                Count::Requests(HEARTBEAT) => heartbeats,
                Count::Requests(AVAILABILITY_QUERY) => queries,
                _ => links * (rate * seconds).div_ceil(60),
            };
            self.require(QUIET, Count::Requests(kind), 0..=allowed)?;
        }
        self.require(
            QUIET,
            Count::Bytes,
            0..=links * seconds * BYTES_PER_SECOND + (heartbeats + queries) * HEARTBEAT_BYTES,
        )
    }

    /// Fails with `rule` unless `count` has grown by a number in `allowed`.
    pub(crate) fn require(&self, rule: &'static str, count: Count, allowed: RangeInclusive<u64>) -> Checked {
        require_in(rule, format_args!("{count:?}"), self.get(count), allowed)
    }

    /// Fails with `rule` if any of these counts has grown.
    pub(crate) fn require_none(&self, rule: &'static str, counts: &[Count]) -> Checked {
        counts.iter().try_for_each(|count| self.require(rule, *count, 0..=0))
    }
}
