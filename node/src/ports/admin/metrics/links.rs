//! Metrics of the links from this node to its peers.

use prometheus_client::registry::Registry;

use super::health::{gauges, seconds};
use super::{Count, labelled};
use crate::replica::report::status::Status;

pub(super) fn register(registry: &mut Registry, status: &Status) {
    let peers = || status.members.iter().filter(|member| member.node != status.node);
    let queued = peers().map(|peer| (peer.node.as_str(), peer.queued as f64));
    gauges(registry, "peer_queued", "peer", "Keys queued for a peer and not acknowledged", queued);

    let links = || peers().filter_map(|peer| Some((peer.node.as_str(), peer.link?)));
    let lags = links().map(|(peer, link)| (peer, seconds(link.lag_ms)));
    gauges(registry, "peer_lag_seconds", "peer", "Age of the oldest write queued for a peer", lags);
    let round_trips = links().map(|(peer, link)| (peer, link.round_trip_us as f64 / 1e6));
    gauges(registry, "peer_round_trip_seconds", "peer", "Smoothed round-trip time to a peer", round_trips);
    let sent = labelled("peer", Count::inc_by, links().map(|(peer, link)| (peer, link.sent_packets)));
    registry.register("peer_sent_packets", "Packets sent on the current connection to a peer", sent);
    let lost = labelled("peer", Count::inc_by, links().map(|(peer, link)| (peer, link.lost_packets)));
    registry.register("peer_lost_packets", "Packets lost on the current connection to a peer", lost);
}
