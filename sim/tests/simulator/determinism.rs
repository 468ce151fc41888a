//! Tests that a seed fully determines its run. All other simulator tests rely on this.

use std::hash::BuildHasher;
use std::process::Command;
use std::time::Duration;

use rumour_sim::net::node_address;
use rumour_sim::runner::{Settings, World, run};
use rumour_sim::scenario;

fn hash_in_this_process(name: &str, seed: u64) -> String {
    let scenario = scenario::find(name).unwrap();
    scenario.run(scenario.nodes_default, Settings::new(seed)).unwrap().trace_hash
}

fn hash_in_another_process(name: &str, seed: u64) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_rumour-sim"))
        .args(["run", name, "--json", "--seed", &seed.to_string()])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    report["trace_hash"].as_str().unwrap().to_owned()
}

fn assert_repeats(name: &str, seed: u64) {
    let hash = hash_in_another_process(name, seed);
    assert_eq!(hash, hash_in_another_process(name, seed), "two processes, {name}, seed {seed}");
    assert_eq!(hash, hash_in_this_process(name, seed), "this process and another, {name}, seed {seed}");
    assert_eq!(hash, hash_in_this_process(name, seed), "twice in this process, {name}, seed {seed}");
}

#[test]
fn same_seed_gives_same_trace_within_and_across_processes() {
    for seed in 0..4 {
        assert_repeats("network", seed);
    }
}

#[test]
fn runs_with_real_nodes_are_deterministic() {
    // The number picks the scenario and its seed.
    let chance = match std::env::var("RUMOUR_TEST_SEED").as_deref() {
        Ok("random") => std::hash::RandomState::new().hash_one(0) >> 32,
        Ok(seed) => seed.parse().expect("RUMOUR_TEST_SEED is a number or `random`"),
        Err(_) => 1,
    };
    println!("to repeat it: RUMOUR_TEST_SEED={chance}");
    let name = ["partition", "crash", "join"][(chance % 3) as usize];
    assert_repeats(name, chance);
}

#[test]
fn swarm_run_is_deterministic() {
    assert_repeats("swarm", 600_012);
}

#[test]
fn scripts_with_random_numbers_are_deterministic() {
    assert_eq!(hash_in_another_process("scripts", 1), hash_in_this_process("scripts", 1));
}

#[test]
fn different_seeds_give_different_traces() {
    let mut hashes: Vec<_> = (0..8).map(|seed| hash_in_this_process("network", seed)).collect();
    hashes.sort();
    hashes.dedup();
    assert_eq!(hashes.len(), 8);
}

/// Sends one datagram to each peer, in the order of a map whose hash key comes from outside the run. This is
/// deliberate nondeterminism, which a hash that ignored order, or too weak a comparison, would miss.
#[expect(clippy::disallowed_types, clippy::iter_over_hash_type, reason = "the planted fault")]
async fn send_in_map_order(world: World, map_key: u64) {
    use std::collections::HashSet;
    use std::hash::{BuildHasherDefault, DefaultHasher, Hash, Hasher};

    let socket = world.network().bind(node_address(0)).unwrap();
    let receivers: Vec<_> = (1..20).map(|node| world.network().bind(node_address(node)).unwrap()).collect();
    let shuffle = |address: &std::net::SocketAddr| {
        let mut hasher = DefaultHasher::new();
        (map_key, address).hash(&mut hasher);
        (hasher.finish(), *address)
    };
    let peers: HashSet<_, BuildHasherDefault<DefaultHasher>> =
        receivers.iter().map(|receiver| shuffle(&receiver.address())).collect();
    for (_, peer) in &peers {
        socket.send(*peer, b"hello".as_slice().into());
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
}

#[test]
fn trace_hash_detects_unseeded_map_iteration() {
    let hash =
        |map_key| run(Settings::new(1), move |world| send_in_map_order(world, map_key)).unwrap().trace.hash;
    assert_eq!(hash(1), hash(1), "the planted fault alone must be able to change the run");
    assert_ne!(hash(1), hash(2));
}
