//! Runs one fixed seed of `swarm`. `.ci/release` runs all scenarios with fixed seeds, and `.ci/soak` with new ones.

use rumour_sim::runner::Settings;
use rumour_sim::scenario::find;

use crate::determinism::WALL_BUDGET;

#[test]
fn released_names_are_still_accepted() {
    for name in ["counters", "sets", "maps", "sorted-sets", "unsynced"] {
        assert_eq!(find(name).map(|scenario| scenario.name), Some(name));
    }
}

fn assert_swarm_passes(nodes: usize) {
    let settings = Settings { wall_budget: WALL_BUDGET, ..Settings::new(1006) };
    let report = find("swarm").unwrap().run(nodes, settings).unwrap();
    assert!(
        report.violations.is_empty(),
        "{:#?}\nto repeat it: cargo run --profile quick -p rumour-sim -- {}",
        report.violations,
        report.replay_arguments()
    );
}

#[test]
fn swarm() {
    assert_swarm_passes(3);
}

#[test]
#[ignore = "takes most of a minute"]
fn release_only_long_swarm() {
    assert_swarm_passes(7);
}
