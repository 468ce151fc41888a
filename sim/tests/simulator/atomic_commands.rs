//! Tests that a request on keys with different hash tags is atomic or refused, whatever the size of the cluster.

use std::num::NonZeroU16;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use futures_util::future::{join, join_all};
use rumour::placement::{Replicas, slot_of};
use rumour_sim::Simulation;
use rumour_sim::cluster::Cluster;
use tokio::time::sleep;

use crate::deposed::{SECOND, call, send};
use crate::determinism::WALL_BUDGET;
use crate::output_of;

const TRANSFER: &str = "EVAL redis.call('DECR',KEYS[1]);redis.call('INCR',KEYS[2]);return(1) 2";
const ACCOUNTS: usize = 6;

fn simulation(nodes: usize) -> Simulation {
    Simulation::new(1).nodes(nodes).replicas(NonZeroU16::new(3).unwrap()).wall_budget(WALL_BUDGET)
}

fn replicas(cluster: &Cluster, node: usize) -> String {
    cluster.engine(node).unwrap().status().configuration.unwrap().replicas
}

fn warns(cluster: &Cluster, node: usize, about: &str) -> bool {
    cluster.engine(node).unwrap().status().warnings.iter().any(|warning| warning.cause.contains(about))
}

/// Moves amounts between accounts through these nodes for about `seconds`. No transfer may be refused or get lost.
async fn transfer(cluster: &Cluster, nodes: &[usize], seconds: usize) {
    for round in 0..4 * seconds {
        let transfers = nodes.iter().map(async |node| {
            let [from, to] = [0, 1 + round % (ACCOUNTS - 1)].map(|offset| (node + offset) % ACCOUNTS);
            call(cluster, *node, &format!("{TRANSFER} account{from} account{to}")).await
        });
        join(join_all(transfers), sleep(SECOND / 4)).await;
    }
    let accounts = String::from_iter((0..ACCOUNTS).map(|number| format!(" account{number}")));
    let amounts = send(cluster, nodes[0], &format!("MGET{accounts}")).await;
    assert_eq!(amounts.lines().filter_map(|line| line.parse::<i64>().ok()).sum::<i64>(), 0, "{amounts}");
}

#[test]
fn larger_cluster_refuses_atomic_requests_until_it_has_switched_to_all_replicas() {
    let asks_for_all = Arc::new(AtomicBool::new(false));
    let setting = asks_for_all.clone();
    let simulation = simulation(5)
        .configure(move |_, node| if setting.load(Relaxed) { node.replicas(Replicas::All) } else { node });
    output_of(simulation.run(|cluster| async move {
        sleep(20 * SECOND).await;
        for node in 0..5 {
            for request in [
                &format!("{TRANSFER} a b"),
                "EVAL return(redis.call('INCR','b')) 1 a",
                "EVAL return(redis.call('INCR','b')) 0",
                "MSETNX a 1 b 2",
                "MSETEX 2 a 1 b 2 NX",
                "WATCH a; MULTI; SET b 1; EXEC",
                "MULTI; SET a 1; EVAL return(1) 1 b; EXEC",
            ] {
                let replies = send(&cluster, node, &format!("{request}; EXISTS a b")).await;
                let names_remedy = replies.contains("hash tag") && replies.contains("--replicas all");
                assert!(replies.contains("-CROSSSLOT") && names_remedy, "{request}: {replies}");
                assert!(replies.ends_with(":0\r\n"), "{request}: {replies}");
            }
            call(
                &cluster,
                node,
                &format!("{TRANSFER} {{one}}a {{one}}b; WATCH {{two}}a; MULTI; SET {{two}}b 1; EXEC"),
            )
            .await;
            let moves =
                "RPUSH from 1; LMOVE from to LEFT LEFT; LMPOP 2 from to LEFT; MULTI; SET c 1; SET d 1; EXEC";
            assert!(call(&cluster, node, moves).await.contains("$2\r\nto\r\n"));
        }
        call(&cluster, 0, &format!("MSET{}", String::from_iter((0..50).map(|key| format!(" kept{key} v")))))
            .await;

        asks_for_all.store(true, Relaxed);
        for node in 0..5 {
            assert_eq!(replicas(&cluster, node), "3");
            cluster.stop(node).await.unwrap();
            cluster.start(node).await.unwrap();
            sleep(15 * SECOND).await;
        }

        for node in 0..5 {
            assert_eq!(replicas(&cluster, node), "all");
            let engine = cluster.engine(node).unwrap();
            assert!((0..50).all(|key| engine.get(format!("kept{key}").as_bytes()).is_some()));
        }
        transfer(&cluster, &[0, 1, 2, 3, 4], 2).await;
    }));
}

#[test]
fn cluster_that_runs_atomic_requests_keeps_every_key_on_every_member_as_it_grows() {
    output_of(simulation(5).configure(|_, node| node).run(|cluster| async move {
        sleep(20 * SECOND).await;
        for node in [3, 4] {
            cluster.leave(node).await.unwrap();
            sleep(10 * SECOND).await;
        }
        transfer(&cluster, &[0, 1, 2], 1).await;
        // Only the peers of the restarted members know of the transfers.
        for node in 0..3 {
            cluster.stop(node).await.unwrap();
            cluster.start(node).await.unwrap();
            sleep(15 * SECOND).await;
        }
        assert!(replicas(&cluster, 0) == "3" && !warns(&cluster, 0, "every member keeps every key"));

        cluster.start(3).await.unwrap();
        sleep(70 * SECOND).await;
        assert_eq!(replicas(&cluster, 0), "4");
        let (started, ()) = join(cluster.start(4), transfer(&cluster, &[0, 1, 2, 3], 70)).await;
        started.unwrap();

        transfer(&cluster, &[0, 1, 2, 3, 4], 2).await;
        assert!(
            (0..5).all(|node| replicas(&cluster, node) == "5"
                && warns(&cluster, node, "every member keeps every key"))
        );
    }));
}

#[test]
fn cluster_aware_client_is_sent_to_the_primary_of_its_key() {
    output_of(simulation(5).configure(|_, node| node).run(|cluster| async move {
        sleep(20 * SECOND).await;
        let ranges = cluster.engine(0).unwrap().slots();
        for key in (0..40).map(|number| format!("lock{number}")) {
            let slot = slot_of(key.as_bytes());
            let range = ranges.iter().find(|range| (range.first..=range.last).contains(&slot)).unwrap();
            let node = (0..5)
                .find(|node| rumour_sim::cluster::node_name(*node) == range.owners[0].as_str())
                .unwrap();
            call(&cluster, node, &format!("SET {key} mine NX")).await;
        }
        for node in 0..5 {
            assert_eq!(cluster.engine(node).unwrap().status().routing.unwrap().forwarded, 0);
        }
    }));
}
