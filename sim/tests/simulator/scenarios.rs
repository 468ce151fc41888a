//! Runs one fixed seed of a few scenarios. `.ci/release` runs all scenarios with fixed seeds, and `.ci/soak` with new ones.

use rumour_sim::excerpt::Excerpt;
use rumour_sim::runner::Settings;
use rumour_sim::scenario::find;

use crate::determinism::WALL_BUDGET;

fn assert_passes(scenario: &str, nodes: usize) {
    assert_passes_with(scenario, nodes, "none");
}

fn assert_passes_with(scenario: &str, nodes: usize, features: &str) {
    let settings = Settings { wall_budget: WALL_BUDGET, ..Settings::new(1006) };
    let variant = find(scenario).unwrap().with_features(Some(features.parse().unwrap()));
    let report = variant.run_excerpt(nodes, settings, Excerpt::default(), false).unwrap();
    assert!(
        report.violations.is_empty(),
        "{:#?}\nto repeat it: cargo run --profile quick -p rumour-sim -- {}",
        report.violations,
        report.replay_arguments()
    );
}

#[test]
fn swarm() {
    assert_passes_with("swarm", 3, "partial-ownership,workers,loading");
}

#[test]
fn unseen_writes() {
    assert_passes("unseen-writes", 4);
}

#[test]
#[ignore = "takes most of a minute"]
fn release_only_long_swarm() {
    assert_passes_with("swarm", 7, "partial-ownership,routes,lfu,locks,zones");
}

#[test]
fn deployments() {
    assert_passes("deployments", 3);
}

#[test]
fn any_node() {
    assert_passes("any-node", 5);
}

#[test]
fn silent_owner() {
    assert_passes("silent-owner", 3);
}

#[test]
fn flooded_silence() {
    assert_passes("flooded-silence", 3);
}

#[test]
fn lock_links() {
    assert_passes("lock-links", 3);
}

#[test]
fn clock_step() {
    assert_passes("clock-step", 3);
}

#[test]
fn flapping() {
    assert_passes("flapping", 3);
}

#[test]
fn scan() {
    assert_passes("scan", 4);
}

#[test]
fn one_redis_pauses() {
    assert_passes("one-redis-pauses", 3);
}

#[test]
fn one_redis_partitions() {
    assert_passes("one-redis-partitions", 3);
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_one_redis_delays() {
    assert_passes("one-redis-delays", 3);
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_one_redis_overlaps() {
    assert_passes("one-redis-overlaps", 3);
}

#[test]
#[ignore = "runs four scenarios on five nodes"]
fn release_only_one_redis_on_five_nodes() {
    for faults in ["pauses", "partitions", "delays", "overlaps"] {
        assert_passes(&format!("one-redis-{faults}"), 5);
    }
}

#[test]
#[ignore = "takes long"]
fn release_only_string_that_is_edited_during_a_fill_crosses_once() {
    let scenario = find("slow-links").unwrap();
    let settings = Settings { wall_budget: WALL_BUDGET, ..Settings::new(344) };
    let report = scenario.run_to_violation(scenario.nodes_default, settings, Excerpt::default()).unwrap();
    assert!(report.violations.is_empty(), "{:?}", report.violations);
}
