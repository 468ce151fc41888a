//! Metrics for maintenance, blocked membership changes and suspended slots.

use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::health::{gauge, gauges, seconds};
use crate::cluster::gossip::MemberState;
use crate::replica::report::status::{MembershipStatus, Status};

pub(super) fn register(registry: &mut Registry, status: &Status) {
    let MembershipStatus { blocked, suspended, slots_lost, in_maintenance, .. } = &status.membership;
    let reachable = status
        .members
        .iter()
        .filter(|member| !matches!(member.state, MemberState::Suspect | MemberState::Down));
    let away = in_maintenance.iter().filter(|node| reachable.clone().all(|member| member.node != **node));
    let known = status.configuration.as_ref();
    for (name, help, value) in [
        (
            "members_away_for_maintenance",
            "Members in maintenance that are stopped or unreachable",
            Some(away.count() as f64),
        ),
        (
            "membership_blocked_since_timestamp_seconds",
            "When membership changes became blocked; 0 if they are not blocked",
            Some(blocked.as_ref().map_or(0.0, |blocker| seconds(blocker.since_ms))),
        ),
        (
            "slots_suspended",
            "Slots that refuse quorum operations because their owners are missing",
            Some(suspended.as_ref().map_or(0.0, |suspended| suspended.slots as f64)),
        ),
        (
            "suspension_deadline_timestamp_seconds",
            "When the cluster gives up on the missing nodes",
            suspended.as_ref().and_then(|suspended| suspended.accept_loss_at_ms).map(seconds),
        ),
        (
            "copies_missing",
            "How many more members the configured number of replicas needs",
            known.map(|known| {
                known
                    .replicas
                    .parse()
                    .map_or(0, |replicas: usize| replicas.saturating_sub(known.members.len()))
                    as f64
            }),
        ),
    ] {
        gauge(registry, name, help, value);
    }
    let help = "Slots that may have lost writes which a quorum acknowledged";
    registry.register("slots_lost", help, ConstCounter::new(*slots_lost));
    let missing = suspended.iter().flat_map(|suspended| &suspended.missing).map(|node| (node.as_str(), 1.0));
    gauges(registry, "suspension_missing", "node", "1 for each node that suspended slots wait for", missing);
    if let Some(blocker) = blocked {
        let family = Family::<[(&str, String); 2], Gauge>::default();
        for node in &blocker.nodes {
            family
                .get_or_create(&[("reason", blocker.reason.as_str().into()), ("node", node.as_str().into())])
                .set(1);
        }
        registry.register("membership_blocked", "1 for each node that membership changes wait for", family);
    }
}
