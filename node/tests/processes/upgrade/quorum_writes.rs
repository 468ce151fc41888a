//! Upgrading a full cluster whose nodes own only some keys, while clients write at `Quorum` through every node.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::{quorum_client, replace_under_load, start_released_nodes};
use crate::support::{Client, PATIENCE, Reply, Spec, TempDir, Writer, local, wait_for};

const NODES: usize = 4;
/// The number of rounds without a failure that each client completes with each mix of versions.
const ROUNDS_PER_MIX: usize = 40;
const FILLER_BYTES: usize = 2_000;
/// The number of fillers that exceeds the memory of all nodes.
const FILLERS: usize = 10_000;

/// Writes values that expire. Only these may be evicted, so every other write must stay.
fn fill(client: &mut Client, name: &str, count: usize) -> Vec<Reply> {
    let set = |number| format!("SET filler:{name}:{number} {number:0FILLER_BYTES$} EX 100000");
    client.say_all(&Vec::from_iter((0..count).map(set)))
}

#[test]
#[ignore = "needs the binary of the previous release"]
fn release_only_upgrade_of_a_full_cluster_loses_no_quorum_write() {
    let settings = |spec: Spec| spec.with("--max-memory", "12mb").with("--eviction", "volatile-ttl");
    let (specs, mut nodes) = start_released_nodes(&TempDir::new(), NODES, settings);
    let mut writers: [Writer; NODES] = Writer::prepare(&nodes[0]);
    for batch in 0..FILLERS / 100 {
        let replies = fill(&mut nodes[batch % NODES].client(), &batch.to_string(), 100);
        assert!(replies.iter().all(|reply| *reply == Reply::ok()), "{replies:?}");
    }
    for node in &nodes {
        node.wait_status(PATIENCE, |status| status["memory"]["evicted"].as_u64() > Some(0));
    }

    let good_rounds = <[AtomicUsize; NODES]>::default();
    let round = |writer: &mut Writer, port| {
        let failures = writer.failures.len();
        writer.round(&mut quorum_client(port));
        fill(&mut Client::connect(local(port)), &format!("{port}:{}", writer.rounds()), 2);
        let at = specs.iter().position(|spec| spec.redis() == port).expect("the port is a node's");
        good_rounds[at].fetch_add(usize::from(writer.failures.len() == failures), Relaxed);
    };
    replace_under_load((&specs, &mut nodes), &[Spec::start], (&mut writers, round), |_| {
        good_rounds.iter().for_each(|rounds| rounds.store(0, Relaxed));
        wait_for("every client makes progress", 3 * PATIENCE, || {
            let is_enough = good_rounds.iter().all(|rounds| rounds.load(Relaxed) >= ROUNDS_PER_MIX);
            if is_enough { Ok(()) } else { Err(format!("{good_rounds:?}")) }
        });
    });

    for node in &nodes {
        let checked = Writer::check_all(&writers, &mut quorum_client(node.spec.redis()));
        assert_eq!(checked, Ok(()), "at {}", node.spec.name);
    }
}
