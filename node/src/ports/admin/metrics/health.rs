//! Metrics for alerting, in base units, and the standard process metrics.

use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use super::{Measure, labelled};
use crate::base::process::{self, ProcessorTime};
use crate::cluster::gossip::MemberState;
use crate::replica::report::status::{Coverage, Status};

pub(super) fn gauge(registry: &mut Registry, name: &str, help: &str, value: Option<f64>) {
    if let Some(value) = value {
        registry.register(name, help, ConstGauge::new(value));
    }
}

pub(super) fn gauges<'a>(
    registry: &mut Registry,
    name: &str,
    label: &'static str,
    help: &str,
    values: impl Iterator<Item = (&'a str, f64)>,
) {
    let mut values = values.peekable();
    if values.peek().is_some() {
        registry.register(name, help, labelled(label, Measure::set, values));
    }
}

pub(super) fn seconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}

pub(super) fn register(registry: &mut Registry, status: &Status, coverage: Option<Coverage>) {
    let snapshot_ms = status
        .snapshots
        .as_ref()
        .map(|snapshots| snapshots.latest.as_ref().map_or(0, |latest| latest.began_ms));
    for (name, help, value) in [
        (
            "replication_lag_seconds",
            "Age of the oldest write that a connected peer has not acknowledged",
            Some(seconds(status.replication.lag_ms)),
        ),
        (
            "slots_short",
            "Slots with some owners unreachable or still catching up",
            coverage.map(|slots| slots.short as f64),
        ),
        (
            "slots_ownerless",
            "Slots with all owners unreachable or still catching up",
            coverage.map(|slots| slots.ownerless as f64),
        ),
        (
            "memory_evicts",
            "1 if any key may be evicted, so that full memory is normal",
            Some(u8::from(status.memory.policy.evicts_any()).into()),
        ),
        (
            "memory_limit_bytes",
            "Memory limit of the cgroup, or else the machine's total memory",
            process::memory_limit_bytes().map(|bytes| bytes as f64),
        ),
        (
            "snapshot_began_timestamp_seconds",
            "When the latest snapshot began; 0 if there is none",
            snapshot_ms.map(seconds),
        ),
    ] {
        gauge(registry, name, help, value);
    }
    registry.register(
        "expired_keys",
        "Keys that have expired on this node",
        ConstCounter::new(status.expiry.expired),
    );
    let build = Family::<[(&str, String); 2], Measure>::default();
    let labels = [
        ("version", status.version.as_str().into()),
        ("commit", crate::base::version::COMMIT.unwrap_or_default().into()),
    ];
    build.get_or_create(&labels).set(1.0);
    registry.register("build_info", "Always 1", build);
    let doors = || status.doors.iter().map(|(name, door)| (name.as_str(), door));
    let is_connected = |state| !matches!(state, MemberState::Suspect | MemberState::Down);
    let peers = status
        .members
        .iter()
        .filter(|member| member.node != status.node && is_connected(member.state))
        .count();
    let connections =
        doors().map(|(name, door)| (name, door.connections as f64)).chain([("peers", peers as f64)]);
    gauges(registry, "connections", "door", "Open connections", connections);
    let unprotected = doors().map(|(name, door)| (name, u8::from(door.is_unprotected).into()));
    gauges(
        registry,
        "door_unprotected",
        "door",
        "1 if the port accepts remote clients without authentication",
        unprotected,
    );
    let certificates = status.certificates().map(|(door, expires_ms)| (door, seconds(expires_ms)));
    gauges(
        registry,
        "certificate_expiry_timestamp_seconds",
        "door",
        "When a certificate expires",
        certificates,
    );
    let sources =
        status.sources.iter().map(|(namespace, source)| (namespace.as_str(), seconds(source.oldest_ms)));
    gauges(
        registry,
        "source_oldest_seconds",
        "namespace",
        "Age of the oldest write that waits for a source",
        sources,
    );
}

pub(super) fn register_process(registry: &mut Registry) {
    let time = ProcessorTime::so_far();
    let files = process::open_files();
    if let Some(time) = time {
        let seconds = (time.user + time.system).as_secs_f64();
        registry.register("cpu_seconds", "User and system CPU time", ConstCounter::new(seconds));
    }
    let started = time
        .zip(process::boot_time_s())
        .map(|(time, boot_time_s)| boot_time_s as f64 + time.started.as_secs_f64());
    gauge(registry, "start_time_seconds", "When the process started", started);
    gauge(
        registry,
        "resident_memory_bytes",
        "Resident memory of the process",
        process::resident_bytes().map(|bytes| bytes as f64),
    );
    gauge(registry, "open_fds", "Open file descriptors", files.map(|(open, _)| open as f64));
    gauge(registry, "max_fds", "Maximum number of open file descriptors", files.map(|(_, max)| max as f64));
}
