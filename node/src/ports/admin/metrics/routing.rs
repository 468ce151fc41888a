//! Metrics for routing. They appear once any node has routed a command.

use std::collections::BTreeSet;

use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;

use super::health::{gauge, gauges};
use crate::replica::report::status::{MemberStatus, RoutingStatus};

pub(super) fn register(registry: &mut Registry, status: &RoutingStatus, members: &[MemberStatus]) {
    let nodes = BTreeSet::from_iter(members.iter().map(|member| &member.node).chain(&status.waiting_for));
    gauges(
        registry,
        "routing_waiting_for",
        "node",
        "1 if this node cannot answer routed commands, and that member may be the cause",
        nodes.into_iter().map(|node| (node.as_str(), f64::from(status.waiting_for.contains(node)))),
    );
    for (name, help, value) in [
        ("routing_primary_slots", "Slots whose primary is this node", status.slots as f64),
        (
            "routing_one_primary",
            "1 if one node is the primary of all keys, 0 if each slot has its own",
            f64::from(status.has_one_primary),
        ),
        (
            "routing_lagging_peers",
            "Connected members that routed commands do not wait for",
            status.lagging.len() as f64,
        ),
        (
            "routing_needs_majority",
            "1 if only a majority of the members executes routed commands",
            f64::from(status.needs_majority),
        ),
        (
            "routing_cut_off",
            "1 if this node refuses routed commands for lack of a majority",
            f64::from(status.is_cut_off),
        ),
        (
            "routing_relayed",
            "1 if this node reaches the primary only through another member",
            f64::from(status.relay.is_some()),
        ),
    ] {
        gauge(registry, name, help, Some(value));
    }
    for (name, help, count) in [
        ("routing_forwarded", "Requests of this node's clients that another node executed", status.forwarded),
        (
            "routing_unanswered",
            "Batches of forwarded requests whose primary did not reply",
            status.unanswered,
        ),
        ("routing_spanning", "Requests executed here whose keys have different primaries", status.spanning),
        (
            "routing_interruptions",
            "Times that this node was paused or lost the primary's lease",
            status.interruptions,
        ),
    ] {
        registry.register(name, help, ConstCounter::new(count));
    }
}
