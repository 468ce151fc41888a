//! Tests that a node serves only as a part of its cluster, in whatever order the nodes start.

use std::time::Duration;

use rumour::{CacheError, NodeBuilder, NotReady};
use rumour_sim::Simulation;
use rumour_sim::cluster::{Cluster, Cut};
use tokio::time::sleep;

use crate::output_of;

const SECOND: Duration = Duration::from_secs(1);

fn with_seeds(node: NodeBuilder, seeds: &[usize]) -> NodeBuilder {
    seeds.iter().fold(node, |node, seed| node.seed(format!("10.0.0.{}:7400", seed + 1)))
}

/// Runs a script that starts the nodes itself.
fn run_from_nothing<F: Future<Output = ()> + 'static>(
    simulation: Simulation,
    script: impl FnOnce(Cluster) -> F + Send + 'static,
) {
    output_of(simulation.run(|cluster| {
        (0..cluster.len()).for_each(|node| cluster.crash(node));
        script(cluster)
    }));
}

/// Deletes the key `session` at the first moment at which `node` answers, and returns whether that found the key.
async fn delete_at_once(cluster: &Cluster, node: usize) -> bool {
    loop {
        if let Ok(existed) = cluster.cache(node).unwrap().delete("session").await {
            return existed;
        }
        sleep(SECOND / 100).await;
    }
}

#[test]
fn new_node_does_not_serve_while_its_seeds_are_silent() {
    run_from_nothing(Simulation::new(1).nodes(4), |cluster| async move {
        for node in 0..3 {
            cluster.start(node).await.unwrap();
        }
        sleep(5 * SECOND).await;
        cluster.cache(0).unwrap().set("session", "open").await.unwrap();
        cluster.cut(Cut::BothWays, &[0, 1, 2], &[3]);
        cluster.start(3).await.unwrap();
        sleep(60 * SECOND).await;

        let engine = cluster.engine(3).unwrap();
        let cache = cluster.cache(3).unwrap();
        assert_eq!((engine.check_ready(), engine.status().silent_seeds.len()), (Err(NotReady::NoCluster), 3));
        assert_eq!(cache.delete("session").await, Err(CacheError::NoCluster));
        for value in ["first", "second"] {
            assert_eq!(cache.get_or_compute("loaded", async || value).await, Ok(Some(value.into())));
        }
        cluster.join_sides();

        assert!(delete_at_once(&cluster, 3).await);
        sleep(5 * SECOND).await;
        assert_eq!(cluster.cache(0).unwrap().get("session").await, Ok(None));
    });
}

#[test]
fn first_node_rejoins_without_seeds_however_long_it_was_away() {
    for (away_ms, stops) in [(0, false), (4_300, true), (21_700, false), (200_900, false), (90_400, true)] {
        let simulation = Simulation::new(1).configure(|number, node| with_seeds(node, &[0][..number.min(1)]));
        run_from_nothing(simulation.nodes(3), move |cluster| async move {
            for node in 0..3 {
                cluster.start_alone(node).await.unwrap();
            }
            sleep(10 * SECOND).await;
            cluster.cache(0).unwrap().set("session", "open").await.unwrap();
            sleep(SECOND).await;
            if stops {
                cluster.stop(0).await.unwrap();
            }
            cluster.crash(0);
            sleep(Duration::from_millis(away_ms)).await;

            cluster.start_alone(0).await.unwrap();

            assert!(delete_at_once(&cluster, 0).await, "after {away_ms} ms");
            sleep(5 * SECOND).await;
            assert_eq!(cluster.cache(1).unwrap().get("session").await, Ok(None));
        });
    }
}

#[test]
fn stopped_first_node_rejoins_although_it_is_no_seed_of_a_running_node() {
    let seeds_of = |number: usize| [&[][..], &[0], &[1]][number];
    let simulation = Simulation::new(1).configure(move |number, node| with_seeds(node, seeds_of(number)));
    run_from_nothing(simulation.nodes(3), |cluster| async move {
        for node in 0..3 {
            cluster.start_alone(node).await.unwrap();
        }
        sleep(10 * SECOND).await;
        cluster.cache(0).unwrap().set("session", "open").await.unwrap();
        cluster.stop(1).await.unwrap();
        cluster.stop(0).await.unwrap();
        sleep(30 * SECOND).await;

        cluster.start_alone(0).await.unwrap();

        assert!(delete_at_once(&cluster, 0).await);
    });
}

#[test]
fn majority_of_the_seeds_founds_the_cluster_and_other_nodes_do_not_count() {
    // The fourth node is a seed only in its own list.
    let seeds_of = |number| if number == 3 { &[0, 3][..] } else { &[0, 1, 2] };
    let simulation = Simulation::new(1).configure(move |number, node| with_seeds(node, seeds_of(number)));
    run_from_nothing(simulation.nodes(4), |cluster| async move {
        for node in [0, 3] {
            cluster.start_alone(node).await.unwrap();
        }
        sleep(40 * SECOND).await;
        assert_eq!([0, 3].map(|node| cluster.engine(node).unwrap().configuration()), [None, None]);

        cluster.start_alone(1).await.unwrap();
        sleep(15 * SECOND).await;

        for node in [0, 1, 3] {
            assert_eq!(cluster.engine(node).unwrap().check_ready(), Ok(()), "node {node}");
        }
    });
}

#[test]
fn node_that_is_its_only_seed_founds_the_cluster() {
    let simulation = Simulation::new(1).configure(|_, node| with_seeds(node, &[1]));
    run_from_nothing(simulation.nodes(2), |cluster| async move {
        for node in 0..2 {
            cluster.start_alone(node).await.unwrap();
        }
        sleep(10 * SECOND).await;
        assert_eq!([0, 1].map(|node| cluster.engine(node).unwrap().check_ready()), [Ok(()), Ok(())]);
    });
}
