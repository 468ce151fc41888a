//! Tests that no command with keys and no asynchronous method of a handle is forgotten.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use rumour::internals::LocalServer;
use rumour_sim::Simulation;

use super::client::{Client, TableRow};
use super::sample::Sample;
use super::{calls, commands};
use crate::output_of;

/// Commands or methods without a sample.
pub(super) struct Exception {
    pub(super) names: &'static [&'static str],
    pub(super) reason: &'static str,
}

fn assert_covered(mut existing: BTreeSet<String>, sampled: BTreeSet<&str>, exceptions: &[Exception]) {
    let mut problems = Vec::new();
    for name in sampled {
        if !existing.remove(name) {
            problems.push(format!("{name} has a sample, but was not found"));
        }
    }
    for Exception { names, reason } in exceptions {
        for name in *names {
            if !existing.remove(*name) {
                problems.push(format!("{name} no longer needs its exception: {reason}"));
            }
        }
    }
    problems
        .extend(existing.iter().map(|name| format!("{name} needs a sample, or an exception with a reason")));
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

/// Returns the type in the first line of an `impl` block.
fn implemented_type(line: &str) -> String {
    let mut depth = 0;
    let mut without_generics = String::new();
    for character in line.replace("->", "").chars() {
        match character {
            '<' => depth += 1,
            '>' => depth -= 1,
            '{' => break,
            _ if depth == 0 => without_generics.push(character),
            _ => {}
        }
    }
    without_generics.split_whitespace().next_back().unwrap().to_owned()
}

/// Collects each `pub async fn` under `path` as `Type::method`, and each request that can be awaited as `Type`.
fn collect_methods(path: &Path, methods: &mut BTreeSet<String>) {
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            collect_methods(&entry.unwrap().path(), methods);
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let mut handle = String::new();
        for line in fs::read_to_string(path).unwrap().lines() {
            if line.starts_with("impl") {
                handle = implemented_type(line);
                if line.contains("IntoFuture for") {
                    methods.insert(handle.clone());
                }
            } else if let Some(signature) = line.trim_start().strip_prefix("pub async fn ") {
                let (method, _) = signature.split_once(['<', '(']).unwrap();
                methods.insert(format!("{handle}::{method}"));
            }
        }
    }
}

/// Asserts that each of the commands that `is_wanted` selects has a sample or an exception.
pub(super) fn assert_commands_covered(
    is_wanted: fn(&TableRow) -> bool,
    samples: &[Sample],
    exceptions: &[Exception],
) {
    let table = output_of(Simulation::new(1).nodes(1).configure(|_, node| node).run(|cluster| async move {
        let server = LocalServer::new(cluster.engine(0).unwrap());
        Client::connect(&server).command_table().await
    }));
    let names = table.iter().filter(|row| is_wanted(row)).map(|row| row.name.as_str());
    let sampled = names.clone().filter(|name| samples.iter().any(|sample| sample.is_of(name)));
    assert_covered(names.map(str::to_owned).collect(), sampled.collect(), exceptions);
}

/// Asserts that each asynchronous method of a handle has a sample or an exception.
pub(super) fn assert_methods_covered(samples: &[Sample], exceptions: &[Exception]) {
    let mut methods = BTreeSet::new();
    collect_methods(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../node/src/api/cache"), &mut methods);
    // A space separates a method from its options.
    let sampled = samples.iter().filter_map(|sample| sample.call?.method.split(' ').next());
    assert_covered(methods, sampled.collect(), exceptions);
}

#[test]
fn every_command_with_keys_has_a_sample_or_an_exception() {
    let samples = [commands::samples(), commands::slow_samples()].concat();
    assert_commands_covered(|row| row.has_keys, &samples, commands::EXCEPTIONS);
}

#[test]
fn every_method_of_a_handle_has_a_sample_or_an_exception() {
    assert_methods_covered(&calls::samples(), calls::EXCEPTIONS);
}
