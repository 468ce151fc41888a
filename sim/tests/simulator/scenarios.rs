//! Runs one fixed seed of `swarm`. `.ci/release` runs all scenarios with fixed seeds, and `.ci/soak` with new ones.

use std::time::Duration;

use rumour_sim::runner::Settings;
use rumour_sim::scenario::find;

#[test]
fn released_names_are_still_accepted() {
    for name in ["counters", "sets", "maps", "sorted-sets", "unsynced"] {
        assert_eq!(find(name).map(|scenario| scenario.name), Some(name));
    }
}

#[test]
fn swarm() {
    let swarm = find("swarm").unwrap();
    // A heavy seed takes minutes in an unoptimised build on a shared core.
    let settings = Settings { wall_budget: Duration::from_secs(900), ..Settings::new(1006) };
    let report = swarm.run(swarm.nodes_default, settings).unwrap();
    assert!(
        report.violations.is_empty(),
        "{:#?}\nto repeat it: cargo run --profile quick -p rumour-sim -- {}",
        report.violations,
        report.replay_arguments()
    );
}
