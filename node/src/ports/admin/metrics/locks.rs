//! Metrics for locks and strong keys. They appear once the lock group exists.

use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;

use super::health::{gauge, seconds};
use crate::replica::report::status::LockStatus;

pub(super) fn register(registry: &mut Registry, locks: &LockStatus) {
    let table = locks.table;
    let usage = locks.usage;
    // A node that does not vote may not know that the leader is missing, so it reports no zero.
    for (name, help, value) in [
        ("lock_voters", "Voters of the lock group", Some(locks.voters.len() as f64)),
        (
            "lock_leaderless_seconds",
            "How long the lock group has been unable to commit",
            Some(seconds(locks.leaderless_ms)).filter(|time| *time > 0.0 || table.is_some()),
        ),
        (
            "lock_quarantine_seconds",
            "Time until all locks and strong writes are granted again; only voters know it",
            Some(seconds(locks.quarantined.values().copied().fold(locks.quarantine_ms, u64::max))),
        ),
        (
            "lock_prefixes_disputed",
            "Strong prefixes that a member declares differently",
            Some(locks.disputed.len() as f64),
        ),
        ("lock_holders", "Guards in the cluster", table.map(|table| table.holders as f64)),
        (
            "lock_waiters",
            "Requests in the cluster that wait for a lock",
            table.map(|table| table.waiters as f64),
        ),
        ("lock_keys", "Registers and strong keys in the cluster", table.map(|table| table.keys as f64)),
        (
            "lock_keys_without_expiry",
            "Strong keys without an expiry in namespaces with a lease limit",
            table.map(|table| table.keys_without_expiry as f64),
        ),
        (
            "lock_table_bytes",
            "Size of all locks and strong keys, of at most 64 MiB",
            table.map(|table| table.bytes as f64),
        ),
    ] {
        gauge(registry, name, help, value);
    }
    for (name, help, count) in [
        (
            "lock_incomplete_recoveries",
            "Recoveries of the lock group that discarded all locks",
            locks.incomplete_recoveries,
        ),
        ("locks_acquired", "Locks granted to this node", usage.acquired),
        ("locks_contended", "Requests of this node that found their lock taken", usage.contended),
        ("locks_lost", "Guards of this node whose lease ended before their release", usage.lost),
        ("lock_deadlocks", "Requests of this node that were refused as deadlocks", usage.deadlocks),
        (
            "lock_conflicts",
            "Changes of registers and strong keys by this node that found another version",
            usage.conflicts,
        ),
    ] {
        registry.register(name, help, ConstCounter::new(count));
    }
    let help = "Time that this node's requests have waited for locks";
    registry.register("lock_wait_seconds", help, ConstCounter::new(usage.waited_us as f64 / 1e6));
}
