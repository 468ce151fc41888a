//! Runs one fixed seed of `swarm`. `.ci/soak` and `.ci/release` run all scenarios with new seeds.

use std::time::Duration;

use rumour_sim::ownership::Ownership;
use rumour_sim::scenario::find;
use rumour_sim::sweep::{Failure, SweepReport, SweepSettings, sweep};

pub(crate) fn settings(name: &str, seed: u64) -> SweepSettings<'static> {
    let scenario = find(name).unwrap();
    SweepSettings {
        scenario,
        nodes: scenario.nodes_default,
        ownership: Ownership::default(),
        seeds: seed..seed + 1,
        jobs: 1,
        // A heavy seed takes minutes in an unoptimised build on a shared core.
        wall_budget: Duration::from_secs(900),
    }
}

/// Panics with the replay command if a run violated a rule.
#[track_caller]
pub(crate) fn assert_kept(report: &SweepReport) {
    if let Some(Failure { violations, replay, .. }) = report.failures.first() {
        panic!("{violations:#?}\nto repeat it: cargo run --profile quick -p rumour-sim -- {replay}");
    }
}

/// Runs one fixed seed, typically one that once found a bug.
#[track_caller]
pub(crate) fn assert_seed_passes(name: &str, seed: u64) {
    let report = sweep(&settings(name, seed), |_| ()).unwrap();
    assert_kept(&report);
}

#[test]
fn released_names_are_still_accepted() {
    for name in ["counters", "sets", "maps", "sorted-sets", "unsynced"] {
        assert_eq!(find(name).map(|scenario| scenario.name), Some(name));
    }
}

#[test]
fn swarm() {
    assert_seed_passes("swarm", 1006);
}
