//! Tests in virtual time that a node stops within its limit.

use std::time::Duration;

use rumour_sim::Simulation;
use rumour_sim::cluster::Cluster;
use tokio::time::Instant;

/// Stops a node that has a write for a peer which `fault` has just hit.
fn assert_stops_in_time(fault: fn(&Cluster, usize)) {
    let outcome = Simulation::new(1).run(move |cluster| async move {
        fault(&cluster, 1);
        cluster.cache(0).unwrap().set("key", "value").await.unwrap();
        let began = Instant::now();
        let _ = cluster.stop(0).await;
        began.elapsed()
    });
    let took = outcome.unwrap().output.unwrap();
    assert!(took < Duration::from_secs(25), "{took:?}");
}

#[test]
fn node_stops_in_time_although_a_peer_is_silent_or_dead() {
    assert_stops_in_time(Cluster::stall);
    assert_stops_in_time(Cluster::crash);
}
