//! Runs each quick scenario with a new seed on every test run. The sweeps in `.ci/release` cover the slow
//! scenarios and more seeds.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::time::Duration;

use rumour_sim::ownership::Ownership;
use rumour_sim::scenario::{all, find};
use rumour_sim::sweep::{Failure, SweepReport, SweepSettings, sweep};

/// The scenarios that take ten seconds or more in an unoptimised build, except for a few basic ones.
const SLOW: &[&str] = &[
    "amnesia",
    "amnesia-quorum",
    "asymmetric",
    "clock-jump",
    "crash",
    "cut-while-moving",
    "dead-newcomers",
    "deletes",
    "divergent-views",
    "drained",
    "early-writer",
    "excused-elsewhere",
    "flapping",
    "forgetful-voter",
    "former-owners",
    "hyperloglogs",
    "invalidation",
    "large",
    "last-copy",
    "late-values",
    "leave",
    "lock-restarts",
    "locks",
    "lost-session",
    "messages",
    "placement",
    "queues",
    "quorum",
    "rebalance-under-load",
    "replace",
    "restless-newcomers",
    "rolling-restart",
    "routing",
    "scripts",
    "silent-owners",
    "skew",
    "slow-transfer",
    "two-down",
];

/// Returns a fresh random seed. A failure is printed with the command that replays it.
fn new_seed() -> Range<u64> {
    let seed = RandomState::new().hash_one(0) % 1_000_000_000;
    seed..seed + 1
}

pub(crate) fn settings(name: &str) -> SweepSettings<'static> {
    let scenario = find(name).unwrap();
    SweepSettings {
        scenario,
        nodes: scenario.nodes_default,
        ownership: Ownership::default(),
        seeds: new_seed(),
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
    let report = sweep(&SweepSettings { seeds: seed..seed + 1, ..settings(name) }, |_| ()).unwrap();
    assert_kept(&report);
}

/// Runs every fourth quick scenario, starting with the one at `first`.
#[track_caller]
fn assert_quarter_passes(first: usize) {
    assert!(SLOW.iter().all(|name| find(name).is_some()), "a slow scenario was renamed");
    let is_quick = |name: &&str| !SLOW.contains(name) && !["network", "swarm"].contains(name);
    for name in all().iter().map(|scenario| scenario.name).filter(is_quick).skip(first).step_by(4) {
        assert_kept(&sweep(&settings(name), |_| ()).unwrap());
    }
}

#[test]
fn first_quarter() {
    assert_quarter_passes(0);
}

#[test]
fn second_quarter() {
    assert_quarter_passes(1);
}

#[test]
fn third_quarter() {
    assert_quarter_passes(2);
}

#[test]
fn fourth_quarter() {
    assert_quarter_passes(3);
}

#[test]
fn released_names_are_still_accepted() {
    for name in ["counters", "sets", "maps", "sorted-sets", "unsynced"] {
        assert_eq!(find(name).map(|scenario| scenario.name), Some(name));
    }
}

/// Uses a fixed seed. New seeds are tried before a release.
#[test]
fn swarm() {
    assert_seed_passes("swarm", 1006);
}

#[test]
fn locks() {
    assert_seed_passes("lock-restarts", 11);
}

/// Picks one of the routing scenarios on each test run.
#[test]
fn routing() {
    let names = ["routing", "queues", "scripts", "messages", "hyperloglogs"];
    let name = names[new_seed().start as usize % names.len()];
    assert_kept(&sweep(&settings(name), |_| ()).unwrap());
}
