//! Tests entries that are sent in many parts over a link that breaks midway.

use std::time::Duration;

use rumour::Tuning;
use rumour::internals::{FaultPoint, LocalServer, Writer};
use rumour_sim::Simulation;
use rumour_sim::cluster::{Cluster, Cut};
use rumour_sim::net::LinkFaults;
use tokio::time::sleep;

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
/// The number of parts of a value that is large enough to be resumed.
const VALUE_PARTS: u64 = 120;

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

/// Writes a value at node 0 that takes this many parts, and a last piece.
async fn write_value(cluster: &Cluster, parts: u64) {
    let value = vec![b'.'; parts as usize * WHOLE_ENTRY_BYTES];
    cluster.cache(0).unwrap().set("value", value).await.unwrap();
}

/// Returns the number of parts that node 1 has received once it has the value.
async fn parts_of_value(cluster: &Cluster) -> u64 {
    sleep(Duration::from_secs(50)).await;
    assert!(cluster.engine(1).unwrap().exists(b"value"));
    parts(cluster, 1)
}

#[test]
fn interrupted_transfer_resumes_unless_the_break_is_long() {
    for (cut_s, resumes) in [(20, true), (90, false)] {
        let outcome = simulation(5).run(move |cluster| async move {
            write_value(&cluster, VALUE_PARTS).await;
            midway(&cluster, 1, 0).await;
            cluster.cut(Cut::BothWays, &[0], &[1]);
            sleep(Duration::from_secs(cut_s)).await;
            assert!(parts(&cluster, 1) < VALUE_PARTS);
            cluster.join_sides();
            parts_of_value(&cluster).await
        });
        let parts = output_of(outcome);
        assert_eq!(parts == VALUE_PARTS, resumes, "{parts} parts after a cut of {cut_s} s");
    }
}

#[test]
fn receiver_that_is_slower_than_the_message_age_limit_gets_one_copy() {
    let outcome = simulation(8).run(|cluster| async move {
        write_value(&cluster, VALUE_PARTS).await;
        midway(&cluster, 1, 0).await;
        // The other node may receive a frame first.
        cluster.delay_next(2, FaultPoint::Batch, Duration::from_secs(40));
        parts_of_value(&cluster).await
    });
    assert_eq!(output_of(outcome), VALUE_PARTS);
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
fn clients_of_a_joining_node_cause_no_second_copy() {
    let outcome = simulation(6).run(|cluster| async move {
        write_value(&cluster, VALUE_PARTS).await;
        sleep(Duration::from_secs(5)).await;
        cluster.crash(1);
        cluster.world().network().set_faults(LinkFaults { latency_ms: 50, ..LinkFaults::NONE });
        cluster.start(1).await.unwrap();
        midway(&cluster, 1, 0).await;
        let server = LocalServer::new(cluster.engine(1).unwrap());
        let reply = server.connect().exchange(b"STRLEN value\r\n").await;
        assert!(reply.starts_with(b"-LOADING"), "{reply:?}");
        parts_of_value(&cluster).await
    });
    assert_eq!(output_of(outcome), VALUE_PARTS);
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

#[test]
#[ignore = "takes about half a minute"]
fn release_only_restarted_node_gets_one_copy_of_a_set_that_two_peers_write() {
    let outcome = simulation(9).nodes(3).run(|cluster| async move {
        fill(&cluster, 0);
        sleep(Duration::from_secs(5)).await;
        cluster.crash(2);
        cluster.world().network().set_faults(LinkFaults { latency_ms: 50, ..LinkFaults::NONE });
        cluster.start(2).await.unwrap();
        for turn in 0..40 {
            let name = format!("{turn}");
            let put = |key: &mut Writer<'_>| key.members().map(|mut set| set.put(name.as_bytes(), (), None));
            cluster.engine(turn % 2).unwrap().write(KEY, put).unwrap().unwrap();
            sleep(Duration::from_millis(100)).await;
        }
        sleep(Duration::from_secs(40)).await;
        assert_eq!(members(&cluster, 2), MEMBERS + 40);
        parts(&cluster, 2)
    });
    let parts = output_of(outcome);
    assert!(parts < 2 * PARTS_MIN, "{parts} parts");
}
