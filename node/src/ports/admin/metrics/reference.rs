//! Generates `docs/reference/metrics.md` from what a node exports when every feature is in use.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use serde_json::json;

use super::{render, to_prometheus_format};
use crate::base::operations::Durations;
use crate::engine::Engine;
use crate::engine::testing::engine_at;
use crate::replica::namespace::NamespaceStats;
use crate::replica::report::status::{Coverage, LockStatus, LockTable, Status};
use crate::replica::snapshot::SnapshotStatus;
use crate::replica::source::SourceStatus;
use crate::replica::store::disk::DiskStatus;

const HEAD: &str = "\
# Metrics

<!-- Generated from the code. To update: UPDATE_EXPECT=1 cargo test --workspace reference -->

The admin port serves these metrics at `/metrics`. Those of an optional feature, such as snapshots, appear \
only while it is in use. [Monitoring](../operate/monitoring.md) \
explains the most useful ones.

| metric | type | labels | meaning |
| --- | --- | --- | --- |
";

/// Fills every optional part of a status, so that no metric is left out.
fn complete(status: Status) -> Status {
    let mut status = serde_json::to_value(status).unwrap();
    let parts = json!({
        "certificate": { "expires_ms": 1 },
        "configuration": {
            "number": 1, "generation": 1, "founded_ms": 1, "members": ["a"], "is_member": true,
            "replicas": "3", "caught_up": true,
        },
        "conflicts_by_namespace": { "default": 1 },
        "disk": DiskStatus::default(),
        "doors": { "redis": { "addr": "", "connections": 1, "is_unprotected": false } },
        "locks": LockStatus { table: Some(LockTable::default()), ..LockStatus::default() },
        "rate_limits": crate::replica::report::status::RateLimitStatus::default(),
        "members": [{
            "node": "peer", "addr": "", "state": "healthy", "incarnation": "", "queued": 0, "clock_off_ms": 0,
            "clock_fault": false, "zone": "", "slots": 0, "link": crate::replica::report::status::LinkStatus::default(),
        }],
        "membership": {
            "blocked": { "reason": "no_majority", "nodes": ["a"], "since_ms": 1 },
            "suspended": { "slots": 1, "missing": ["a"], "since_ms": 1, "accept_loss_at_ms": 1 },
            "slots_lost": 0, "awaiting_admission": [], "in_maintenance": [],
        },
        "namespaces": { "default": NamespaceStats::default() },
        "operations": [{
            "group": "read", "durations": [["one", Durations::default()]], "failed": [["request", 1]],
        }],
        "refused": { "reason": 1 },
        "routing": crate::replica::report::status::RoutingStatus::default(),
        "snapshots": SnapshotStatus::default(),
        "sources": { "default": SourceStatus::default() },
    });
    status.as_object_mut().unwrap().extend(parts.as_object().unwrap().clone());
    serde_json::from_value(status).unwrap()
}

/// Returns the label names of the first sample of a metric.
fn labels(sample: &str) -> BTreeSet<&str> {
    let pairs = sample.split_once('{').map(|(_, pairs)| pairs.split(','));
    pairs.into_iter().flatten().filter_map(|pair| Some(pair.split_once('=')?.0)).collect()
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "only Linux has all process metrics")]
async fn metrics_reference_is_current() {
    let engine = Engine::offline(engine_at(1, 1_000_000));
    let coverage = Coverage { complete: 0, short: 0, ownerless: 0, copies_min: 0, moving: false };
    let text = to_prometheus_format(
        &render(&complete(engine.status()), Some(coverage), &engine.eviction(), Duration::ZERO).unwrap(),
    );
    let mut rows = BTreeSet::new();
    for metric in text.split("# HELP ").skip(1) {
        let mut lines = metric.lines();
        let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
        let kind = lines.next().unwrap().rsplit(' ').next().unwrap();
        let sample = lines.next().unwrap_or_else(|| panic!("`complete` gives {name} no sample"));
        rows.insert((name, kind, Vec::from_iter(labels(sample)).join(", "), help));
    }
    let mut page = HEAD.to_owned();
    for (name, kind, labels, help) in rows {
        writeln!(page, "| `{name}` | {kind} | {labels} | {help} |").unwrap();
    }
    expect_test::expect_file![concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/metrics.md")]
        .assert_eq(&page);
}
