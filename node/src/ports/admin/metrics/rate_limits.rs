//! Metrics for rate limiters. They appear once any node has used one.

use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;

use super::health::gauge;
use crate::replica::report::status::RateLimitStatus;

pub(super) fn register(registry: &mut Registry, status: &RateLimitStatus) {
    gauge(
        registry,
        "rate_limit_keys",
        "Keys that rate limiters in the cluster are counting",
        Some(status.keys as f64),
    );
    gauge(registry, "rate_limit_bytes", "Memory for the counts of rate limiters", Some(status.bytes as f64));
    for (name, help, count) in [
        ("rate_limit_allowed", "Requests that rate limiters on this node allowed", status.allowed),
        ("rate_limit_refused", "Requests that rate limiters on this node refused", status.refused),
        ("rate_limit_evicted", "Keys whose counts were dropped early for lack of memory", status.evicted),
    ] {
        registry.register(name, help, ConstCounter::new(count));
    }
}
