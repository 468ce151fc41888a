//! Tests that a pause stops a node's timers, and that a stall does not.

use std::time::Duration;

use rumour::MemberState;
use rumour_sim::Simulation;
use rumour_sim::cluster::Cluster;

use crate::output_of;

/// Returns whether a node suspects its peers after `fault` has kept it from hearing them. It must recover afterwards.
fn suspects_peers(fault: fn(&Cluster, usize)) -> bool {
    output_of(Simulation::new(1).run(move |cluster| async move {
        cluster.converge(Duration::from_secs(60)).await;
        fault(&cluster, 0);
        tokio::time::sleep(Duration::from_secs(20)).await;
        let members = cluster.engine(0).unwrap().members();
        cluster.resume(0);
        cluster.converge(Duration::from_secs(60)).await;
        members.iter().any(|member| member.state != MemberState::Healthy)
    }))
}

#[test]
fn only_a_pause_stops_the_failure_detector() {
    assert!(!suspects_peers(Cluster::pause));
    assert!(suspects_peers(Cluster::stall));
}
