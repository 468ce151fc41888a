//! Tests what slow members cost the clients of the preset, and how the nodes report them.

use std::time::Duration;

use rumour::error::NotReady;
use rumour::internals::LocalServer;
use rumour::status::RoutingStatus;
use rumour::{Partition, Route};
use rumour_sim::Simulation;
use rumour_sim::cluster::{Cluster, node_name};
use rumour_sim::net::LinkFaults;
use tokio::time::{Instant, sleep};

use crate::{first_or_all, output_of};

const SECOND: Duration = Duration::from_secs(1);
const NODES: usize = 3;

pub(crate) fn preset() -> Simulation {
    Simulation::new(1).nodes(NODES).configure(|_, node| node.route(Route::All).partition(Partition::Majority))
}

fn routing_at(cluster: &Cluster, node: usize) -> RoutingStatus {
    cluster.engine(node).unwrap().status().routing.unwrap()
}

pub(crate) fn primaries(cluster: &Cluster) -> Vec<usize> {
    let leads = |node: &usize| cluster.engine(*node).unwrap().status().routing.is_some_and(|it| it.slots > 0);
    cluster.running().into_iter().filter(leads).collect()
}

/// Waits for the cluster to settle, and returns its primary and its followers.
async fn roles(cluster: &Cluster) -> [usize; NODES] {
    sleep(20 * SECOND).await;
    let primary = (0..NODES).find(|node| routing_at(cluster, *node).slots > 0).unwrap();
    [primary, (primary + 1) % NODES, (primary + 2) % NODES]
}

pub(crate) fn set_round_trip(cluster: &Cluster, node: usize, round_trip_ms: u64) {
    let faults = LinkFaults { latency_ms: round_trip_ms / 2, ..LinkFaults::NONE };
    for other in (0..cluster.len()).filter(|other| *other != node) {
        cluster.slow_down(node, other, Some(faults));
        cluster.slow_down(other, node, Some(faults));
    }
}

pub(crate) async fn call(cluster: &Cluster, node: usize, command: &str) -> String {
    let server = LocalServer::new(cluster.engine(node).unwrap());
    let reply = server.connect().exchange(format!("{command}\r\n").as_bytes()).await;
    String::from_utf8_lossy(&reply).into_owned()
}

/// Returns how long a command with a numeric reply has taken.
pub(crate) async fn time(cluster: &Cluster, node: usize, command: &str) -> Duration {
    let began = Instant::now();
    let reply = call(cluster, node, command).await;
    assert!(reply.starts_with(':'), "{command}: {reply:?}");
    began.elapsed()
}

async fn holds_count(cluster: &Cluster, node: usize, count: u8) -> bool {
    call(cluster, node, "RUMOUR.ROUTE local\r\nGET ~count").await == format!("+OK\r\n$1\r\n{count}\r\n")
}

#[test]
fn slow_follower_delays_no_write() {
    for round_trip_ms in first_or_all([1_500, 300, 600, 2_400, 3_000]) {
        output_of(preset().run(move |cluster| async move {
            let [primary, near, far] = roles(&cluster).await;
            set_round_trip(&cluster, far, round_trip_ms);
            // The first write finds out that the follower lags.
            assert!(time(&cluster, primary, "INCR ~count").await < SECOND / 2);

            // The follower catches up in each of the long pauses.
            for pause in [[SECOND / 50; 6], [SECOND; 6], [7 * SECOND; 6]].concat() {
                sleep(pause).await;
                for (node, command) in
                    [(primary, "INCR ~count"), (near, "INCR ~count"), (primary, "PUBLISH news 1")]
                {
                    let took = time(&cluster, node, command).await;
                    assert!(took < SECOND / 10, "{command} took {took:?} beside {round_trip_ms} ms");
                }
            }
        }));
    }
}

#[test]
fn distant_follower_is_awaited_unless_a_majority_is_required() {
    let simulation = Simulation::new(1).nodes(NODES).configure(|_, node| node.route(Route::All));
    output_of(simulation.run(|cluster| async move {
        let [primary, _, far] = roles(&cluster).await;
        set_round_trip(&cluster, far, 400);
        sleep(20 * SECOND).await;
        for count in 1..=3 {
            time(&cluster, primary, "INCR ~count").await;
            assert!(holds_count(&cluster, far, count).await);
        }
        assert!(routing_at(&cluster, primary).lagging.is_empty());
    }));
}

#[test]
fn clients_of_a_slow_follower_get_current_answers() {
    output_of(preset().run(|cluster| async move {
        let [primary, _, far] = roles(&cluster).await;
        set_round_trip(&cluster, far, 600);
        for count in [1, 3, 5, 7] {
            assert_eq!(call(&cluster, primary, "INCR ~count").await, format!(":{count}\r\n"));
            assert_eq!(call(&cluster, far, "GET ~count").await, format!("$1\r\n{count}\r\n"));
            assert_eq!(call(&cluster, far, "INCR ~count").await, format!(":{}\r\n", count + 1));
            assert!(holds_count(&cluster, far, count + 1).await);
        }
        assert_eq!(cluster.engine(far).unwrap().check_ready(), Ok(()));
    }));
}

#[test]
fn follower_is_awaited_again_once_it_keeps_up() {
    output_of(preset().run(|cluster| async move {
        let [primary, _, far] = roles(&cluster).await;
        set_round_trip(&cluster, far, 600);
        time(&cluster, primary, "INCR ~count").await;
        sleep(5 * SECOND).await;
        assert_eq!(routing_at(&cluster, primary).lagging[0].to_string(), node_name(far));

        set_round_trip(&cluster, far, 100);
        sleep(3 * SECOND).await;
        assert!(routing_at(&cluster, primary).lagging.is_empty());
        time(&cluster, primary, "INCR ~count").await;
        assert!(holds_count(&cluster, far, 2).await);
    }));
}

#[test]
fn nodes_that_cannot_answer_are_unready_and_name_the_slow_members() {
    output_of(preset().run(|cluster| async move {
        roles(&cluster).await;
        // Every grant arrives after the end of its lease, but before its connection is given up.
        (0..NODES).for_each(|node| set_round_trip(&cluster, node, 2_100));
        sleep(20 * SECOND).await;
        for node in 0..NODES {
            let engine = cluster.engine(node).unwrap();
            let nodes = routing_at(&cluster, node).waiting_for;
            let other = node_name((node + 1) % NODES);
            assert!(nodes.iter().any(|name| name.as_str() == other), "{nodes:?}");
            assert_eq!(engine.check_ready(), engine.check_majority().and(Err(NotReady::NoPrimary { nodes })));
            let warnings = engine.status().warnings;
            let outage = warnings.iter().find(|warning| warning.cause.starts_with("routed commands fail"));
            assert!(outage.unwrap().cause.contains(&other));
        }

        (0..NODES).for_each(|node| set_round_trip(&cluster, node, 4));
        sleep(20 * SECOND).await;
        for node in 0..NODES {
            assert_eq!(cluster.engine(node).unwrap().check_ready(), Ok(()));
        }
    }));
}

#[test]
fn followers_stay_ready_through_a_handover_and_a_failover() {
    for is_graceful in [true, false] {
        output_of(preset().run(move |cluster| async move {
            let [primary, followers @ ..] = roles(&cluster).await;
            let end_primary = async {
                if is_graceful {
                    cluster.stop(primary).await.unwrap();
                } else {
                    cluster.crash(primary);
                }
            };
            let watch = async {
                for _ in 0..400 {
                    for node in followers {
                        assert_eq!(cluster.engine(node).unwrap().check_ready(), Ok(()));
                    }
                    sleep(SECOND / 20).await;
                }
            };
            tokio::join!(end_primary, watch);
        }));
    }
}

#[test]
fn cluster_forms_if_each_start_waits_for_readiness() {
    output_of(preset().run(|cluster| async move {
        // The simulation has started all nodes at once.
        (0..NODES).for_each(|node| cluster.crash(node));
        sleep(10 * SECOND).await;
        for node in 0..NODES {
            let started = if node == 0 { cluster.start_alone(node).await } else { cluster.start(node).await };
            started.unwrap();
            let began = Instant::now();
            while let Err(reason) = cluster.engine(node).unwrap().check_ready() {
                assert!(began.elapsed() < 90 * SECOND, "{reason}");
                sleep(SECOND / 10).await;
            }
            assert_eq!(call(&cluster, node, "INCR ~count").await, format!(":{}\r\n", node + 1));
        }
    }));
}

/// Delays the links of the `slow` nodes. The others must answer quickly after 10 s, and through any reconnections.
fn check_quick_majority(nodes: usize, slow: &'static [usize], round_trip_ms: u64) {
    output_of(preset().nodes(nodes).run(move |cluster| async move {
        sleep(40 * SECOND).await;
        assert_eq!(primaries(&cluster), [0]);
        time(&cluster, 0, "INCR ~count").await;
        slow.iter().for_each(|node| set_round_trip(&cluster, *node, round_trip_ms));
        sleep(10 * SECOND).await;

        let quick = (0..nodes).filter(|node| !slow.contains(node));
        for (count, node) in (2..40).zip(quick.cycle()) {
            let case = format!("write {count} with {slow:?} at {round_trip_ms} ms");
            let began = Instant::now();
            assert_eq!(call(&cluster, node, "INCR ~count").await, format!(":{count}\r\n"), "{case}");
            assert!(began.elapsed() < SECOND * 3 / 5, "{case} took {:?}", began.elapsed());
            sleep(SECOND / 2).await;
        }
        assert!(!slow.contains(&primaries(&cluster)[0]));
    }));
}

#[test]
fn slow_primary_is_replaced() {
    for round_trip_ms in first_or_all([1_900, 400, 1_200, 1_600, 2_100, 2_400, 3_000, 6_000]) {
        check_quick_majority(3, &[0], round_trip_ms);
    }
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_slow_next_candidate_delays_nothing() {
    for round_trip_ms in [600, 1_900, 2_400] {
        check_quick_majority(3, &[1], round_trip_ms);
        check_quick_majority(5, &[0, 1], round_trip_ms);
    }
}

#[test]
fn failover_skips_a_slow_candidate() {
    output_of(preset().nodes(5).run(|cluster| async move {
        sleep(40 * SECOND).await;
        set_round_trip(&cluster, 1, 1_800);
        sleep(10 * SECOND).await;
        cluster.crash(0);
        assert!(time(&cluster, 3, "INCR ~count").await < 4 * SECOND);
        assert_eq!(primaries(&cluster), [2]);
    }));
}

#[test]
fn slow_follower_delays_no_handover() {
    output_of(preset().run(|cluster| async move {
        let [primary, near, far] = roles(&cluster).await;
        set_round_trip(&cluster, far, 700);
        sleep(10 * SECOND).await;
        cluster.engine(primary).unwrap().move_primary().await.unwrap();
        assert!(time(&cluster, near, "INCR ~count").await < SECOND);
        assert_eq!(primaries(&cluster), [near]);
        sleep(30 * SECOND).await;
        assert_eq!(call(&cluster, far, "INCR ~count").await, ":2\r\n");
    }));
}

#[test]
fn cluster_with_only_slow_links_answers_and_fails_over() {
    output_of(preset().run(|cluster| async move {
        let [primary, followers @ ..] = roles(&cluster).await;
        (0..NODES).for_each(|node| set_round_trip(&cluster, node, 1_500));
        for count in 1..=6 {
            assert_eq!(call(&cluster, count % NODES, "INCR ~count").await, format!(":{count}\r\n"));
        }
        assert_eq!(primaries(&cluster), [primary]);
        assert_eq!(routing_at(&cluster, primary).interruptions, 0);

        cluster.crash(primary);
        sleep(40 * SECOND).await;
        for (count, node) in (7..).zip(followers) {
            assert_eq!(call(&cluster, node, "INCR ~count").await, format!(":{count}\r\n"));
        }
    }));
}
