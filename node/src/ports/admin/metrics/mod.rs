//! Renders the node's metrics in the Prometheus text format.

mod health;
mod links;
mod locks;
mod membership;
mod operations;
mod rate_limits;
#[cfg(test)]
mod reference;
mod routing;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::{Registry, Unit};

use crate::cluster::gossip::MemberState;
use crate::replica::report::status::{Coverage, EvictionStatus, NamespaceStats, Status};
use crate::replica::source::SourceStatus;

const STATES: [MemberState; 5] = [
    MemberState::Joining,
    MemberState::Healthy,
    MemberState::Suspect,
    MemberState::Down,
    MemberState::Leaving,
];

type Count = Counter<u64, AtomicU64>;
type Level = Gauge<u64, AtomicU64>;
type Measure = Gauge<f64, AtomicU64>;

/// Returns a metric with one label. `values` are pairs of the label's value and a number, which `record` stores.
fn labelled<M: Default, N>(
    label: &'static str,
    record: fn(&M, N) -> N,
    values: impl IntoIterator<Item = (impl AsRef<str>, N)>,
) -> Family<[(&'static str, String); 1], M> {
    let family = Family::<[(&'static str, String); 1], M>::default();
    for (of, value) in values {
        record(&family.get_or_create(&[(label, of.as_ref().into())]), value);
    }
    family
}

/// Converts OpenMetrics text to the older Prometheus format, whose `HELP` and `TYPE` lines name counters with
/// the `_total` suffix.
pub(super) fn to_prometheus_format(text: &str) -> String {
    let counters: BTreeSet<&str> =
        text.lines().filter_map(|line| line.strip_circumfix("# TYPE ", " counter")).collect();
    let mut old = String::with_capacity(text.len());
    for line in text.lines() {
        let mut words = line.splitn(4, ' ');
        match (words.next(), words.next(), words.next(), words.next()) {
            (Some("#"), Some(what @ ("HELP" | "TYPE")), Some(name), Some(rest))
                if counters.contains(name) =>
            {
                // Writing into a String cannot fail.
                let _ = writeln!(old, "# {what} {name}_total {rest}");
            }
            (Some("#"), Some("UNIT" | "EOF"), ..) => {}
            _ => {
                old += line;
                old.push('\n');
            }
        }
    }
    old
}

fn register_sources(registry: &mut Registry, status: &Status) {
    if status.sources.is_empty() {
        return;
    }
    type Read = fn(&SourceStatus) -> u64;
    let each = |read: Read| status.sources.iter().map(move |(name, source)| (name, read(source)));
    let queued = labelled("namespace", Level::set, each(|source| source.queued));
    registry.register("source_queued", "Keys waiting to be written to their source", queued);
    let counters: [(&str, &str, Read); 3] = [
        ("source_written", "Writes that this node stored in a source", |source| source.written),
        ("source_rejected", "Writes that a source rejected permanently", |source| source.rejected),
        ("source_refused", "Writes refused because the queue for their source was full", |source| {
            source.refused
        }),
    ];
    for (name, help, read) in counters {
        registry.register(name, help, labelled("namespace", Count::inc_by, each(read)));
    }
}

/// Renders a status as metrics. The registry is rebuilt on each call, because the node holds the counters.
pub(super) fn render(
    status: &Status,
    coverage: Option<Coverage>,
    eviction: &EvictionStatus,
    exclusive_time: Duration,
) -> Result<String, std::fmt::Error> {
    let mut all = Registry::default();
    health::register_process(all.sub_registry_with_prefix("process"));
    let registry = all.sub_registry_with_prefix("rumour");
    health::register(registry, status, coverage);
    links::register(registry, status);
    membership::register(registry, status);
    status.locks.iter().for_each(|status| locks::register(registry, status));
    status.rate_limits.iter().for_each(|status| rate_limits::register(registry, status));
    status.routing.iter().for_each(|routing| routing::register(registry, routing, &status.members));
    operations::register(registry, status);
    let mut counter =
        |name: &str, help: &str, value: u64| registry.register(name, help, ConstCounter::new(value));
    let replication = &status.replication;
    counter("replication_sent", "Entries that peers have acknowledged", replication.sent);
    counter("replication_applied", "Entries from peers that were merged", replication.applied);
    counter("replication_overflowed", "Keys left to sync because a queue was full", replication.overflowed);
    counter(
        "replication_refused",
        "Local writes that a peer refused as too far ahead of its clock",
        replication.refused,
    );
    counter("replication_parts_sent", "Parts of large batches sent to peers", replication.parts_sent);
    counter(
        "replication_parts_received",
        "Parts of large batches received from peers",
        replication.parts_received,
    );
    counter(
        "replication_too_large",
        "Entries not sent to a peer because they exceed the size limit",
        replication.too_large,
    );
    counter("read_repairs", "Keys sent to owners that a read found outdated", replication.read_repairs);
    counter("no_quorum", "Reads and writes for which too few owners answered", replication.no_quorum);
    counter("unconfirmed", "Writes that too few owners acknowledged in time", replication.unconfirmed);
    counter(
        "overtaken",
        "Quorum writes repeated to supersede a write with a later timestamp",
        replication.overtaken,
    );
    counter("sync_sessions", "Sync sessions started by this node that completed", status.sync.sessions);
    counter("sync_failed", "Sync sessions started by this node that failed", status.sync.failed);
    counter(
        "sync_entries_received",
        "Entries received by sync that changed local data",
        status.sync.entries_received,
    );
    counter("sync_entries_sent", "Entries sent by sync", status.sync.entries_sent);
    counter("slots_fetched", "Keys fetched from their owners for clients of this node", status.slots.fetched);
    counter("slots_near_hits", "Reads served from near copies", status.slots.near_hits);
    counter("evicted", "Keys evicted to stay within the memory limit", status.memory.evicted);
    counter("recalled", "Evicted keys fetched back from peers", status.memory.recalled);
    counter(
        "recalls_failed",
        "Recalls that failed because an owner did not answer",
        status.memory.recalls_failed,
    );
    counter("purged", "Keys dropped because a peer had evicted their latest writes", eviction.purged);
    counter(
        "discarded",
        "Entries from peers not stored because they might be stale or partial",
        eviction.discarded,
    );
    counter("repairs", "Full comparisons started by this node in a cluster that evicts", eviction.repairs);
    counter(
        "sync_entries_handed",
        "Entries too large for a sync session, left to replication",
        status.sync.entries_handed,
    );
    counter("stubs_dropped", "Entries removed from the index of the disk tier", status.memory.stubs_dropped);
    let collection = &status.collection;
    counter(
        "tombstones_collected",
        "Dead records removed after every member knew of them",
        collection.collected,
    );
    counter("tombstones_forced_out", "Dead records removed without an absent member", collection.forced);
    counter(
        "collected_again",
        "Entries refused because their tombstones were already collected",
        collection.collected_again,
    );
    counter(
        "removed_gone",
        "Entries removed because a peer reported them as deleted or expired",
        collection.gone,
    );
    if let Some(disk) = &status.disk {
        counter("disk_hits", "Evicted keys that were read from disk", disk.hits);
        counter("disk_misses", "Evicted keys that were not on disk", disk.misses);
        counter("disk_dropped", "Evicted keys that were not written to disk", disk.dropped);
        counter("disk_errors", "Failed reads and writes of the disk, and damaged records", disk.errors);
        counter("disk_written_bytes", "Bytes written to disk", disk.written_bytes);
    }
    if let Some(snapshots) = &status.snapshots {
        counter("snapshots_taken", "Snapshots that the node took part in", snapshots.taken);
        counter("snapshots_failed", "Snapshots requested by this node that failed", snapshots.failed);
    }

    let mut gauge =
        |name: &str, help: &str, value: u64| registry.register(name, help, ConstGauge::new(value));
    gauge("keys", "Keys with a value", status.keys);
    let slots = &status.slots;
    gauge("slots_owned", "Slots that the node owns", slots.owned);
    gauge("slots_held", "Slots for which the node accepts writes", slots.held);
    gauge("slots_served", "Slots that the node holds completely", slots.served);
    gauge("slots_moving", "1 while the node is taking over or handing over slots", u64::from(slots.moving));
    gauge("slots_strays", "Copies of keys that other nodes own", slots.strays);
    gauge("slots_near_copies", "Near copies of keys that other nodes own", slots.near_copies);
    gauge("memory_used_bytes", "Memory used by entries, in bytes", status.memory.used_bytes);
    gauge("memory_max_bytes", "Memory limit for entries; 0 if unlimited", status.memory.max_bytes);
    gauge("stubs", "Entries in the index of the disk tier", status.memory.stubs);
    gauge("purge_debts", "Owners that are still owed a purge", eviction.debts);
    gauge("tombstones", "Tombstones and expired entries kept", status.tombstones);
    gauge("tombstones_kept", "Tombstones of keys that an absent member was writing", collection.kept);
    gauge(
        "invalidations",
        "Invalidations kept until every member has received them",
        collection.invalidations,
    );
    gauge(
        "agreed_ms",
        "Time up to which every member knows of all deletions and expirations, Unix milliseconds",
        collection.agreed_ms,
    );
    gauge(
        "forced_ms",
        "Time up to which tombstones may have been forced out, Unix milliseconds",
        collection.forced_ms,
    );
    gauge("replication_queued", "Keys queued for peers and not acknowledged", replication.queued);
    gauge(
        "silent_seeds",
        "Silent seeds for which this starting node waits",
        status.silent_seeds.len() as u64,
    );
    gauge("ready", "1 when the node is ready to serve", u64::from(status.state == MemberState::Healthy));

    gauge(
        "clock_fault",
        "1 while writes are refused because of the clock",
        u64::from(status.clock.fault.is_some()),
    );

    if let Some(snapshots) = &status.snapshots {
        let help = "1 if the node cannot write to its snapshot location";
        gauge("snapshot_location_failed", help, u64::from(snapshots.location_error.is_some()));
    }

    register_sources(registry, status);

    let offsets = status
        .members
        .iter()
        .filter_map(|member| Some((member.node.as_str(), member.clock_off_ms? as f64 / 1e3)));
    let help = "Offset of a member's clock from the median of the other members' clocks; positive if ahead";
    registry.register_with_unit("clock_off", help, Unit::Seconds, labelled("node", Measure::set, offsets));

    let count = |state| status.members.iter().filter(|member| member.state == state).count() as u64;
    let members = labelled("state", Level::set, STATES.map(|state| (state.to_string(), count(state))));
    registry.register("members", "Members by state, this node included", members);

    let conflicts = labelled("namespace", Count::inc_by, status.conflicts_by_namespace.clone());
    registry.register("conflicts", "Conflicts in which a concurrent write was lost, by namespace", conflicts);

    type Read = fn(&NamespaceStats) -> u64;
    let by_namespace: [(&str, &str, Read); 14] = [
        ("lookups", "Key lookups by clients of this node, by namespace", |stats| stats.lookups),
        ("lookup_hits", "Lookups that found the key, by namespace", |stats| stats.hits),
        ("writes", "Key changes made on this node, by namespace", |stats| stats.writes),
        ("evictions", "Keys evicted on this node, by namespace", |stats| stats.evictions),
        ("undecodable", "Values that typed caches could not decode, by namespace", |stats| stats.undecodable),
        ("loads", "Loads that this node ran for callers, by namespace", |stats| stats.loads),
        ("load_errors", "Loads that failed, by namespace", |stats| stats.load_errors),
        ("stale_values", "Reads that returned a stale value, by namespace", |stats| stats.stale),
        ("encoded", "Values that typed caches encoded, by namespace", |stats| stats.encoded),
        ("encoded_bytes", "Size of the encoded values before compression, by namespace", |stats| {
            stats.encoded_bytes
        }),
        ("encoded_stored_bytes", "Size of the encoded values after compression, by namespace", |stats| {
            stats.stored_bytes
        }),
        (
            "unencodable",
            "Values that could not be encoded or were loaded but too large, by namespace",
            |stats| stats.unencodable,
        ),
        ("migrated", "Values that typed caches read from an older schema, by namespace", |stats| {
            stats.migrated
        }),
        ("too_new", "Values of a newer schema that typed caches skipped, by namespace", |stats| {
            stats.too_new
        }),
    ];
    for (name, help, read) in by_namespace {
        let counts = status.namespaces.iter().map(|(namespace, stats)| (namespace, read(stats)));
        registry.register(name, help, labelled("namespace", Count::inc_by, counts));
    }

    let refused = labelled("reason", Count::inc_by, status.refused.clone());
    registry.register("refused", "Refused connections, requests and messages, by reason", refused);

    let help = "Time for which atomic work, such as a transaction, kept all other commands from running";
    registry.register("exclusive_execution_seconds", help, ConstCounter::new(exclusive_time.as_secs_f64()));

    let uptime = ConstGauge::new(status.uptime_s);
    registry.register_with_unit("uptime", "Time since the node started", Unit::Seconds, uptime);

    let mut text = String::new();
    encode(&mut text, &all)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_values_are_escaped_once() {
        let mut registry = Registry::default();
        registry.register("level", "A level", labelled("name", Level::set, [("a\"b\\\n", 1)]));
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        assert!(text.contains(r#"level{name="a\"b\\\n"} 1"#), "{text}");
    }

    #[test]
    fn counters_are_named_in_full_in_the_old_format() {
        let text = "# HELP x Some.\n# TYPE x counter\nx_total 1\n# HELP y Other.\n# TYPE y gauge\n# UNIT y seconds\ny 2\n# EOF\n";
        let old =
            "# HELP x_total Some.\n# TYPE x_total counter\nx_total 1\n# HELP y Other.\n# TYPE y gauge\ny 2\n";
        assert_eq!(to_prometheus_format(text), old);
    }
}
