//! Tests entries that are sent in many parts over a link that breaks midway.

use std::time::Duration;

use rumour::Tuning;
use rumour::internals::Writer;
use rumour_sim::Simulation;
use rumour_sim::cluster::{Cluster, Cut};
use rumour_sim::net::LinkFaults;
use tokio::time::{sleep, timeout};

use crate::output_of;

/// The key of a set. The leading `+` marks it as a collection for the checkers.
const KEY: &[u8] = b"+set-large";
const MEMBERS: usize = 1_000;
/// The checkers read the whole set after each write.
const MEMBERS_PER_WRITE: usize = 10;
/// The length of each member's name.
const NAME_BYTES: usize = 2_500;
const WHOLE_ENTRY_BYTES: usize = 20_000;
/// Minimum number of parts that the set is split into.
const PARTS_MIN: u64 = 100;

/// Returns a simulation of two nodes whose messages are far too small for the set.
fn simulation(seed: u64) -> Simulation {
    let tuning = Tuning { whole_entry_bytes: WHOLE_ENTRY_BYTES, ..Tuning::default() };
    Simulation::new(seed).nodes(2).tuning(tuning)
}

fn fill(cluster: &Cluster, node: usize) {
    let engine = cluster.engine(node).unwrap();
    for first in (0..MEMBERS).step_by(MEMBERS_PER_WRITE) {
        let names = (first..first + MEMBERS_PER_WRITE).map(|member| format!("{member:.<NAME_BYTES$}"));
        let put = |key: &mut Writer<'_>| {
            key.members().map(|mut set| names.for_each(|name| set.put(name.as_bytes(), (), None)))
        };
        engine.write(KEY, put).unwrap().unwrap();
    }
}

fn members(cluster: &Cluster, node: usize) -> usize {
    let engine = cluster.engine(node).unwrap();
    engine.read(KEY, |view| {
        view.and_then(|view| view.members().map(rumour::internals::Fields::len)).unwrap_or(0)
    })
}

fn parts(cluster: &Cluster, node: usize) -> u64 {
    cluster.engine(node).unwrap().status().replication.parts_received
}

/// Waits until some parts have arrived, but not all.
async fn midway(cluster: &Cluster, node: usize, before: u64) {
    while parts(cluster, node) < before + 3 {
        sleep(Duration::from_micros(200)).await;
    }
    assert!(parts(cluster, node) < before + PARTS_MIN / 2, "the value arrived all at once");
    assert_eq!(members(cluster, node), 0, "parts show nothing");
}

async fn arrives(cluster: &Cluster, node: usize) {
    let there = async {
        while members(cluster, node) < MEMBERS {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(60), there).await.unwrap();
}

#[test]
fn interrupted_transfer_restarts_from_the_first_part() {
    let outcome = simulation(5).run(|cluster| async move {
        fill(&cluster, 0);
        midway(&cluster, 1, 0).await;
        cluster.cut(Cut::BothWays, &[0], &[1]);
        // Wait until both nodes have dropped the connection.
        sleep(Duration::from_secs(30)).await;
        let before = parts(&cluster, 1);
        assert!(before < PARTS_MIN);
        cluster.join_sides();
        arrives(&cluster, 1).await;
        parts(&cluster, 1) - before
    });
    assert!(output_of(outcome) >= PARTS_MIN, "from the first part on");
}

#[test]
fn joining_node_has_large_entry_despite_crash_midway() {
    let outcome = simulation(6).run(|cluster| async move {
        cluster.crash(1);
        sleep(Duration::from_secs(1)).await;
        fill(&cluster, 0);
        cluster.start(1).await.unwrap();
        midway(&cluster, 1, 0).await;
        assert!(!cluster.engine(1).unwrap().is_serving());
        cluster.crash(1);
        sleep(Duration::from_secs(3)).await;
        cluster.start(1).await.unwrap();
        cluster.wait_until_serving(1).await;
        members(&cluster, 1)
    });
    assert_eq!(output_of(outcome), MEMBERS);
}

#[test]
fn joining_node_waits_for_entries_passed_to_replication() {
    let tuning = Tuning { whole_entry_bytes: WHOLE_ENTRY_BYTES, outbox_keys_limit: 1, ..Tuning::default() };
    let outcome = Simulation::new(7).nodes(2).tuning(tuning).run(|cluster| async move {
        // The link is so slow that the set takes longer than the rest of the sync session.
        cluster.world().network().set_faults(LinkFaults { latency_ms: 100, ..LinkFaults::NONE });
        cluster.crash(1);
        // This key fills the outbox for the crashed node.
        cluster.cache(0).unwrap().set("small", "v").await.unwrap();
        fill(&cluster, 0);
        cluster.start(1).await.unwrap();
        while !cluster.engine(1).unwrap().is_serving() {
            sleep(Duration::from_millis(1)).await;
        }
        (members(&cluster, 1), cluster.entries_handed())
    });
    let (members, handed) = output_of(outcome);
    assert_eq!(members, MEMBERS);
    assert!(handed > 0, "it came otherwise");
}
