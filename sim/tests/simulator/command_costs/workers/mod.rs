//! Tests that a worker, which owns nothing, gives the same results as a server.
//!
//! `commands` and `calls` add the samples that have no cost to measure, `setup` lists the settings of the cluster,
//! `bench` runs a sample at one node, and `outcome` compares two runs and lists the differences that are allowed.

mod bench;
mod calls;
mod commands;
mod outcome;
mod setup;

use self::bench::{Bench, Keys};
use self::setup::{Placement, SERVER, Setup, WORKER};
use super::coverage::{assert_commands_covered, assert_methods_covered};
use super::notation::{Filling, key_names};
use super::sample::{Form, Sample};
use crate::output_of;

type Row = (Sample, Form, Keys);

fn samples() -> Vec<Sample> {
    [commands::samples(), calls::samples()].concat()
}

/// Returns the sample in each form, with each state of its keys.
fn rows_of(sample: Sample) -> Vec<Row> {
    let forms: &[Form] = match sample.call {
        Some(_) => &[Form::Plain, Form::RoutedHandle],
        None if sample.request().contains(';') => &[Form::Plain],
        None => &[Form::Plain, Form::Transaction, Form::Script],
    };
    let states: &[Keys] = if key_names(sample.text).is_empty() {
        &[Keys::Existing]
    } else {
        &[Keys::Existing, Keys::Absent, Keys::RecentlyRead]
    };
    states.iter().flat_map(|keys| forms.iter().map(|form| (sample, *form, *keys))).collect()
}

/// Returns one row of each sample. Consecutive samples get different rows.
fn one_row_each(samples: impl Iterator<Item = Sample>) -> Vec<Row> {
    samples.map(rows_of).enumerate().map(|(turn, rows)| rows[turn % rows.len()]).collect()
}

/// Returns whether a sample names a collection, which a strong key cannot be.
fn has_collection(sample: Sample) -> bool {
    key_names(sample.text).into_iter().any(|name| name != "@string" && Filling::of(name).is_some())
}

/// Runs all rows at a server and at a worker, and returns the differences.
fn differences(setup: Setup, rows: Vec<Row>) -> Vec<String> {
    output_of(setup.simulation().run(move |cluster| async move {
        let mut bench = Bench::new(cluster, setup).await;
        let mut differences = Vec::new();
        for (sample, form, keys) in rows {
            let at_server = bench.run(SERVER, sample, form, keys).await;
            let at_worker = bench.run(WORKER, sample, form, keys).await;
            if let Err(difference) = outcome::compare(setup.placement, sample, form, &at_server, &at_worker) {
                differences.push(format!("{sample} [{form:?}, {keys:?}, {setup}]: {difference}"));
            }
        }
        differences
    }))
}

#[track_caller]
fn assert_none(differences: &[String]) {
    assert!(differences.is_empty(), "{} rows differ:\n{}", differences.len(), differences.join("\n"));
}

/// Runs every third sample, so that three calls cover all.
fn assert_third_alike(third: usize, setup: Setup) {
    assert_none(&differences(setup, one_row_each(samples().into_iter().skip(third).step_by(3))));
}

#[test]
fn worker_answers_like_a_server() {
    assert_third_alike(0, Setup::PLAIN);
}

#[test]
fn worker_answers_like_a_server_with_loading_and_eviction() {
    assert_third_alike(
        1,
        Setup { placement: Placement::TwoCopies, loads: true, evicts: true, ..Setup::PLAIN },
    );
}

#[test]
fn worker_answers_like_a_server_with_the_preset() {
    assert_third_alike(2, Setup { placement: Placement::Preset, loads: true, ..Setup::PLAIN });
}

#[test]
fn worker_answers_like_a_server_with_strong_keys() {
    let has_only_strings = |sample: &Sample| !key_names(sample.text).is_empty() && !has_collection(*sample);
    let rows = one_row_each(super::commands::samples().into_iter().filter(has_only_strings));
    assert_none(&differences(Setup { is_strong: true, ..Setup::PLAIN }, rows));
}

fn assert_alike_in_every_variant(placement: Placement) {
    let mut found = Vec::new();
    for setup in Setup::all_with(placement) {
        let mut rows = Vec::from_iter(samples().into_iter().flat_map(rows_of));
        if setup.is_strong {
            rows.retain(|(sample, _, keys)| *keys == Keys::Absent || !has_collection(*sample));
        }
        found.extend(differences(setup, rows));
    }
    assert_none(&found);
}

#[test]
#[ignore = "takes minutes"]
fn release_only_worker_answers_like_a_server_in_every_variant() {
    assert_alike_in_every_variant(Placement::Everywhere);
}

#[test]
#[ignore = "takes minutes"]
fn release_only_worker_answers_like_a_server_in_every_variant_with_two_copies() {
    assert_alike_in_every_variant(Placement::TwoCopies);
}

#[test]
#[ignore = "takes minutes"]
fn release_only_worker_answers_like_a_server_in_every_variant_with_the_preset() {
    assert_alike_in_every_variant(Placement::Preset);
}

#[test]
fn every_command_and_method_has_a_sample_for_workers() {
    // A help text is a constant.
    assert_commands_covered(|row| !row.name.ends_with("|help"), &commands::samples(), &[]);
    assert_methods_covered(&calls::samples(), &[]);
}
