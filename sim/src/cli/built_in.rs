//! The commands for the built-in scenarios.

use std::process::ExitCode;
use std::time::Duration;

use rumour_sim::explain::{Explanation, explain};
use rumour_sim::features::{Coverage, Features};
use rumour_sim::report::Report;
use rumour_sim::runner::{RunError, Settings};
use rumour_sim::scenario::Scenario;
use rumour_sim::sweep::{Failure, Progress, SweepReport, SweepSettings, sweep_with_features};

use super::output::{complain, print_json, program, repeated, say};
use super::progress::Bar;
use super::{Common, ExplainArguments, RunArguments, SweepArguments, VIOLATED, refuse};

const WALL_BUDGET_S: u64 = 300;

/// Returns the requested number of nodes. Exits the process if the scenario needs more.
fn nodes(scenario: &Scenario, common: &Common) -> usize {
    let Scenario { name, nodes_min, nodes_default, .. } = *scenario;
    let nodes = common.nodes.unwrap_or(nodes_default);
    if nodes < nodes_min {
        refuse(format_args!("{name} needs at least {nodes_min} nodes"));
    }
    nodes
}

fn wall_budget(common: &Common) -> Duration {
    Duration::from_secs(common.output.wall_budget_s.unwrap_or(WALL_BUDGET_S))
}

fn settings(arguments: &RunArguments) -> Settings {
    let RunArguments { common, seed, trace, report, .. } = arguments;
    if report.is_some() {
        refuse("--report needs a scenario file");
    }
    Settings {
        ownership: common.ownership,
        wall_budget: wall_budget(common),
        trace_file: trace.clone(),
        ..Settings::new(*seed)
    }
}

pub(super) fn run(
    scenario: &'static Scenario,
    arguments: &RunArguments,
    expect_hash: Option<&str>,
) -> Result<ExitCode, RunError> {
    let common = &arguments.common;
    let report = scenario.with_features(common.features).run_excerpt(
        nodes(scenario, common),
        settings(arguments),
        arguments.excerpt.clone(),
        false,
    )?;
    if common.output.json {
        print_json(&report);
    } else {
        say!("{report}");
    }
    let repeated = expect_hash.is_none_or(|expected| repeated(&report.trace_hash, expected));
    for violation in &report.violations {
        complain!("violation: {violation}");
    }
    if report.violations.is_empty() {
        return Ok(if repeated { ExitCode::SUCCESS } else { ExitCode::from(VIOLATED) });
    }
    advise(&report.replay_arguments());
    Ok(ExitCode::from(VIOLATED))
}

pub(super) fn run_to_violation(scenario: &Scenario, arguments: &RunArguments) -> Result<ExitCode, RunError> {
    let (nodes, excerpt) = (nodes(scenario, &arguments.common), arguments.excerpt.clone());
    let report = scenario.with_features(arguments.common.features).run_to_violation(
        nodes,
        settings(arguments),
        excerpt,
    )?;
    let Some(violation) = report.violations.first() else { return Ok(ExitCode::SUCCESS) };
    complain!("violation: {violation}");
    Ok(ExitCode::from(VIOLATED))
}

pub(super) fn explain_seed(
    scenario: &'static Scenario,
    arguments: &ExplainArguments,
) -> Result<ExitCode, RunError> {
    let RunArguments { common, seed, .. } = &arguments.run;
    let budget = Duration::from_secs(arguments.budget_s);
    let told = |report: &Report| {
        let (nodes, faults) =
            (report.nodes, report.excerpt.faults.as_ref().map_or(report.figures.faults as usize, Vec::len));
        complain!("it breaks a rule with {nodes} nodes and {faults} faults, after {:.1} s", report.virtual_s);
    };
    let explained = explain(
        scenario.with_features(common.features),
        nodes(scenario, common),
        (settings(&arguments.run), arguments.run.excerpt.clone()),
        budget,
        told,
    )?;
    let Some(Explanation { rule, report, key, events, .. }) = &explained else {
        complain!("seed {seed} breaks no rule");
        return Ok(ExitCode::SUCCESS);
    };
    if common.output.json {
        print_json(&explained);
    } else {
        events.iter().for_each(|event| say!("{event}"));
        let broken = report.violations.iter().filter(|violation| violation.rule == *rule);
        broken.for_each(|violation| say!("violation: {violation}"));
        key.iter().for_each(|key| say!("the key: {key}"));
    }
    complain!("replay with: {} {}", program(), report.replay_arguments());
    Ok(ExitCode::from(VIOLATED))
}

pub(super) fn sweep_seeds(
    scenario: &'static Scenario,
    arguments: &SweepArguments,
) -> Result<ExitCode, RunError> {
    let common = &arguments.common;
    let settings = SweepSettings {
        scenario,
        nodes: nodes(scenario, common),
        ownership: common.ownership,
        seeds: arguments.seeds.seeds.clone(),
        jobs: arguments.seeds.jobs(),
        wall_budget: wall_budget(common),
    };
    let mut bar = Bar::new();
    let report =
        sweep_with_features(&settings, common.features, |Progress { done, total, failed, failure }| {
            if let Some(failure) = failure {
                bar.clear();
                print_failure(failure);
            }
            bar.show(done as f64 / total as f64, format_args!("{done}/{total} seeds, {failed} broke a rule"));
        });
    bar.clear();
    let report = report?;
    if common.output.json {
        print_json(&report);
    } else {
        print_sweep(&report);
    }
    for what in &report.never_met {
        complain!("error: no run of this sweep covered {what}; the sweep tested less than it should");
    }
    Ok(if report.passed() { ExitCode::SUCCESS } else { ExitCode::from(VIOLATED) })
}

pub(super) fn pairs() -> ExitCode {
    let mut coverage = Coverage::default();
    for line in std::io::stdin().lines() {
        let line = line.unwrap_or_else(|error| refuse(error));
        coverage.add(Features::from_names(&line).unwrap_or_else(|error| refuse(error)));
    }
    say!("{coverage}");
    ExitCode::SUCCESS
}

fn print_sweep(report: &SweepReport) {
    let SweepReport { scenario, nodes, seed_first, seed_end, runs, trace_hash, events, .. } = report;
    say!("{scenario} with {nodes} nodes, seeds {seed_first}..{seed_end}: {runs} runs, {events} events");
    let SweepReport { virtual_s, wall_s, virtual_per_wall, converged_after_s_max, .. } = report;
    say!("{virtual_s:.0} virtual s in {wall_s:.1} s ({virtual_per_wall:.0} per s)");
    say!("slowest convergence {converged_after_s_max:.1} s after healing, trace hash {trace_hash}");
    let never: Vec<&str> =
        report.met.iter().filter(|(_, times)| **times == 0).map(|(what, _)| &what[..]).collect();
    if !report.met.is_empty() {
        say!("{} of {} fault combinations occurred", report.met.len() - never.len(), report.met.len());
    }
    if !never.is_empty() {
        say!("not covered: {}", never.join(", "));
    }
    if let Some(pairs) = &report.pairs {
        say!("{pairs}");
    }
    say!("{} seeds broke a rule", report.failures.len());
}

fn print_failure(failure: &Failure) {
    for violation in &failure.violations {
        complain!("violation: seed {}: {violation}", failure.seed);
    }
    advise(&failure.replay);
}

/// Prints the commands that replay a run and explain its violation.
fn advise(replay: &str) {
    let program = program();
    complain!("replay with: {program} {replay}");
    if let Some(run) = replay.strip_prefix("replay ").and_then(|run| run.split(" --expect-hash").next()) {
        complain!("explain with: {program} explain {run}");
    }
}
