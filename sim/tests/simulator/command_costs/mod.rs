//! Tests that the traffic of a command or Rust call at a non-owner does not depend on the size of its keys.
//!
//! `commands` and `calls` list the samples and the exceptions, `coverage` checks that these lists are complete, and
//! `testbed` measures a sample. All keys of a sample share a hash tag, because keys without a common owner are fetched.
//! `workers` runs the same samples at a node that owns nothing, and compares its results with a server's.

mod calls;
mod client;
mod commands;
mod coverage;
mod notation;
mod sample;
mod testbed;
mod workers;

use std::num::NonZeroU16;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use rumour::source::{BackingStore, Source, SourceError};
use rumour::{Consistency, NamespaceSettings, Route, Tuning};
use rumour_sim::Simulation;

use self::sample::{Form, Sample, Variant};
use self::testbed::{Sizes, Testbed};
use crate::output_of;

const QUICK: Sizes = Sizes { small: 100, large: 2_000 };
const FULL: Sizes = Sizes { small: 500, large: 50_000 };
const HOUR: Duration = Duration::from_secs(3_600);
/// A sample that builds a large collection runs in every fourth variant, which covers each form once.
const SLOW_STRIDE: usize = 4;

type Row = (Sample, Variant);

struct EmptyStore;

#[async_trait]
impl BackingStore for EmptyStore {
    async fn load(&self, _key: &[u8]) -> Result<Option<Bytes>, SourceError> {
        Ok(None)
    }
}

fn five_nodes() -> Simulation {
    // Periodic sync sends a key that it finds in the middle of a change, which is no cost of the command.
    let tuning = Tuning { sync_interval: HOUR, ..Tuning::default() };
    let simulation = Simulation::new(1).nodes(5).replicas(NonZeroU16::new(3).unwrap());
    // Configured nodes are not watched. The models would compare every element after every change.
    simulation.tuning(tuning).wall_budget(HOUR).configure(|_, node| node)
}

fn five_nodes_with_a_source() -> Simulation {
    five_nodes().configure(|_, node| {
        node.namespace(NamespaceSettings::new("rows", "row:")).source("rows", Source::new(EmptyStore))
    })
}

fn variants() -> Vec<Variant> {
    let mut variants = Vec::new();
    for notifies in [false, true] {
        for level in [Consistency::One, Consistency::Quorum] {
            for form in [Form::Plain, Form::Transaction, Form::Script] {
                variants.push(Variant { form, level, notifies, tracking: None });
            }
        }
    }
    variants
}

/// Pairs each sample with one in `stride` of the variants. Consecutive samples start at different variants.
fn combine(samples: &[Sample], variants: &[Variant], stride: usize) -> Vec<Row> {
    let mut rows = Vec::new();
    for (offset, variant) in variants.iter().enumerate() {
        let chosen = samples.iter().skip(offset % stride).step_by(stride);
        rows.extend(chosen.map(|sample| (*sample, *variant)));
    }
    rows
}

fn call_variants() -> Vec<Variant> {
    variants().into_iter().filter(|variant| variant.form == Form::Plain).collect()
}

fn tracking_variants() -> Vec<Variant> {
    let with_tracking = |variant| ["ON", "ON NOLOOP"].map(|mode| Variant { tracking: Some(mode), ..variant });
    variants().into_iter().filter(|variant| !variant.notifies).flat_map(with_tracking).collect()
}

/// Measures all rows, and then reports those that have failed.
fn assert_costs(simulation: Simulation, sizes: Sizes, mut rows: Vec<Row>) {
    // The client's node executes this command of a transaction itself, and fetches its key for that.
    rows.retain(|(sample, variant)| {
        variant.form != Form::Transaction || !sample.to_string().starts_with("RUMOUR.TAGS")
    });
    // Switching notifications takes time.
    rows.sort_by_key(|(_, variant)| variant.notifies);
    let count = rows.len();
    let failures = output_of(simulation.run(move |cluster| async move {
        let mut testbed = Testbed::new(cluster, sizes).await;
        let mut failures = Vec::new();
        for (sample, variant) in rows {
            if let Err(problem) = testbed.check(sample, variant).await {
                failures.push(format!("{sample} [{variant}]: {problem}"));
            }
        }
        failures.sort();
        failures
    }));
    assert!(failures.is_empty(), "{} of {count} rows failed:\n{}", failures.len(), failures.join("\n"));
}

/// Runs each sample in one variant.
#[test]
fn traffic_is_independent_of_key_size() {
    let rows = [
        combine(&commands::samples(), &variants(), variants().len()),
        combine(&calls::samples(), &call_variants(), call_variants().len()),
        combine(&commands::basic_samples(), &tracking_variants(), 3),
    ];
    assert_costs(five_nodes_with_a_source(), QUICK, rows.concat());
}

#[test]
#[ignore = "takes minutes"]
fn release_only_traffic_is_independent_of_key_size_in_every_variant() {
    let rows = [
        combine(&commands::samples(), &variants(), 1),
        combine(&commands::slow_samples(), &variants(), SLOW_STRIDE),
        combine(&calls::samples(), &call_variants(), 1),
        combine(&commands::basic_samples(), &tracking_variants(), 1),
    ];
    assert_costs(five_nodes(), FULL, rows.concat());
}

#[test]
#[ignore = "loads a large key"]
fn release_only_traffic_is_independent_of_key_size_beside_a_source() {
    assert_costs(five_nodes_with_a_source(), FULL, combine(&commands::basic_samples(), &variants(), 1));
}

#[test]
#[ignore = "loads a large key"]
fn release_only_traffic_is_independent_of_key_size_with_a_routed_handle() {
    let simulation = five_nodes().configure(|_, node| node.route(Route::All));
    let routed = call_variants().into_iter().map(|variant| Variant { form: Form::RoutedHandle, ..variant });
    let samples = [calls::keys(), calls::maps()].concat();
    assert_costs(simulation, FULL, combine(&samples, &Vec::from_iter(routed), 1));
}
