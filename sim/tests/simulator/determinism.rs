//! Tests that a seed fully determines its run. All other simulator tests rely on this.

use std::hash::BuildHasher;
use std::process::{Command, Stdio};
use std::time::Duration;

use rumour_sim::net::node_address;
use rumour_sim::runner::{Settings, World, run};
use rumour_sim::scenario;

/// The real time that a run may take. It only ends a run that hangs, so a busy machine must not reach it.
pub(crate) const WALL_BUDGET: Duration = Duration::from_secs(900);

fn hash_in_this_process(name: &str, nodes: usize, seed: u64) -> String {
    let settings = Settings { wall_budget: WALL_BUDGET, ..Settings::new(seed) };
    scenario::find(name).unwrap().run(nodes, settings).unwrap().trace_hash
}

/// Runs a seed in this process and in another at the same time. Asserts that their traces have the same hash,
/// and returns it.
fn common_hash(name: &str, nodes: usize, seed: u64) -> String {
    let budget = WALL_BUDGET.as_secs();
    let args = format!("run {name} --json --nodes {nodes} --seed {seed} --wall-budget-s {budget}");
    let other =
        Command::new(env!("CARGO_BIN_EXE_rumour-sim")).args(args.split(' ')).stdout(Stdio::piped()).spawn();
    let hash = hash_in_this_process(name, nodes, seed);
    let output = other.unwrap().wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["trace_hash"], hash, "another process and this one: {args}");
    hash
}

/// Runs a seed twice in this process and in two others, with the scenario's default number of nodes.
fn assert_repeats(name: &str, seed: u64) {
    let nodes = scenario::find(name).unwrap().nodes_default;
    assert_eq!(common_hash(name, nodes, seed), common_hash(name, nodes, seed), "{name}, seed {seed}");
}

/// Returns a scenario with real nodes and its seed, both picked by `RUMOUR_TEST_SEED`.
fn picked_run() -> (&'static str, u64) {
    let chance = match std::env::var("RUMOUR_TEST_SEED").as_deref() {
        Ok("random") => std::hash::RandomState::new().hash_one(0) >> 32,
        Ok(seed) => seed.parse().expect("RUMOUR_TEST_SEED is a number or `random`"),
        Err(_) => 1,
    };
    println!("to repeat it: RUMOUR_TEST_SEED={chance}");
    (["partition", "crash", "join"][(chance % 3) as usize], chance)
}

#[test]
fn same_seed_gives_same_trace_within_and_across_processes() {
    for seed in 0..4 {
        assert_repeats("network", seed);
    }
}

#[test]
fn runs_with_real_nodes_are_deterministic() {
    let (name, seed) = picked_run();
    common_hash(name, 3, seed);
}

#[test]
#[ignore = "takes minutes"]
fn release_only_long_runs_are_deterministic() {
    let (name, seed) = picked_run();
    assert_repeats(name, seed);
    assert_repeats("swarm", 600_012);
}

#[test]
#[ignore = "runs a long scenario twice"]
fn release_only_long_scripts_with_random_numbers_are_deterministic() {
    common_hash("scripts", 3, 1);
}

#[test]
fn different_seeds_give_different_traces() {
    let mut hashes: Vec<_> = (0..8).map(|seed| hash_in_this_process("network", 8, seed)).collect();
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
