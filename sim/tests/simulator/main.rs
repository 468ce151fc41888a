//! Tests the simulator itself, and a few fixed seeds. All tests share one binary, because each run
//! has its own thread.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a test that cannot continue should panic")]

mod abandoned;
mod atomic_commands;
mod cli;
mod clocks;
mod command_costs;
mod command_pairs;
mod contract;
mod crdt_values;
mod departed;
mod deposed;
mod deposed_snapshots;
mod deposed_state;
mod determinism;
mod evicted;
mod explain;
mod first_lock;
mod full_cache;
mod incumbency;
mod inspection;
mod kept_state;
mod key_stream;
mod keyspace_costs;
mod lagging_owners;
mod large_differences;
mod library_costs;
mod lite_nodes;
mod loads;
mod memory_storage;
mod notifications;
mod ordering;
mod parts;
mod pause;
mod pipelines;
mod quorums;
mod read_modify_write;
mod remote_uses;
mod repeated_purges;
mod report;
mod runner;
mod scenario_files;
mod scenarios;
mod service_tests;
mod silent_seeds;
mod slow_members;
mod slow_requests;
mod starts;
mod stop;
mod sweep;
mod sync;
mod typed_versions;
mod unlinked_nodes;
mod unreached_limit;
mod worker_lineage;
mod worker_scenarios;
mod worker_strong_keys;
mod worker_writes;

use rumour_sim::runner::{Outcome, RunError};

fn is_long_form() -> bool {
    std::env::var("RUMOUR_TEST_EFFORT").is_ok_and(|effort| effort != "1")
}

/// Returns the first case, or all of them if `RUMOUR_TEST_EFFORT` asks for the long form of a test.
fn first_or_all<T, const N: usize>(cases: [T; N]) -> impl Iterator<Item = T> {
    cases.into_iter().take(if is_long_form() { N } else { 1 })
}

/// Asserts that a run has finished without a violation, and returns its output.
#[track_caller]
fn output_of<T>(outcome: Result<Outcome<T>, RunError>) -> T {
    let outcome = outcome.unwrap();
    assert_eq!(outcome.violations, []);
    outcome.output.unwrap()
}
