//! Checks that nodes release their state of departed peers.

use std::num::NonZeroU16;
use std::time::Duration;

use rumour::Route;
use rumour_sim::Simulation;
use rumour_sim::cluster::node_name;
use tokio::time::sleep;

use crate::{first_or_all, output_of};

#[test]
fn departed_members_leave_no_connection_or_queue_behind() {
    let everywhere = || Simulation::new(1).nodes(5).configure(|_, node| node.route(Route::All));
    for simulation in first_or_all([everywhere().replicas(NonZeroU16::new(3).unwrap()), everywhere()]) {
        output_of(simulation.run(|cluster| async move {
            for node in cluster.running() {
                let cache = cluster.cache(node).unwrap().routed();
                for key in 0..20 {
                    cache.counter(format!("~{key}")).add(1).await.unwrap();
                }
            }
            cluster.leave(0).await.unwrap();
            cluster.check_departures().await;

            cluster.crash(1);
            while cluster.engine(2).unwrap().forget(&node_name(1).parse().unwrap()).is_err() {
                sleep(Duration::from_secs(1)).await;
            }
            cluster.check_departures().await;
        }));
    }
}

#[test]
fn new_nodes_do_not_inherit_every_earlier_incarnation() {
    const NODES: usize = 3;

    let gossip_bytes = output_of(Simulation::new(1).nodes(NODES).run(|cluster| async move {
        let mut after_rounds = Vec::new();
        for _ in 0..3 {
            for node in 0..NODES {
                cluster.stop(node).await.unwrap();
                sleep(Duration::from_secs(2)).await;
                cluster.start(node).await.unwrap();
                assert!(cluster.wait_until_serving(node).await);
                sleep(Duration::from_secs(6)).await;
            }
            after_rounds.push(cluster.peer_resources(NODES - 1).unwrap().gossip_bytes);
        }
        after_rounds
    }));
    assert!(gossip_bytes[2] <= gossip_bytes[0], "{gossip_bytes:?}");
}
