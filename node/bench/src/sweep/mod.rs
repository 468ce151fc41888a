//! Compares the cost of every data command with Valkey, at two sizes.

mod commands;
mod recipes;
mod system;
mod table;

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::value_parser;
use commands::DataCommands;
use recipes::{Dataset, PIPELINE_MAX, Recipe};
use serde_json::json;
use system::{Cost, System};
use table::{COLUMNS, Row};

use crate::support::layout::Layout;
use crate::support::peers::Peer;
use crate::support::table::Output;
use crate::support::threads::caught;
use crate::support::{Binary, interrupt, name, process, report};

/// The ratio of the two sizes.
const SIZE_FACTOR: u64 = 100;

/// Compares the CPU time and the peer traffic of every data command with Valkey, on a key and on one a hundred times
/// larger, worst first. Needs Linux and takes about four minutes. Fails if a command has no recipe or gets an error.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Layouts to measure.
    #[arg(long, value_delimiter = ',', default_value = "single,three,five,preset", value_parser = Layout::parse_plain)]
    layouts: Vec<Layout>,
    /// Measures only these commands, such as hset,xinfo [default: all]
    #[arg(long, value_delimiter = ',')]
    commands: Vec<String>,
    /// Measures only on these datasets, such as list,expiring-hash [default: all]
    #[arg(long, value_delimiter = ',')]
    data: Vec<String>,
    /// Number of elements of the smaller key, and of keys of the smaller keyspace.
    #[arg(long, default_value_t = PIPELINE_MAX, value_parser = value_parser!(u64).range(PIPELINE_MAX..=10_000))]
    size: u64,
    /// Number of rounds; results are medians. Slow commands get fewer.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(2..))]
    rounds: u32,
    #[command(flatten)]
    rumour: Binary,
    #[command(flatten)]
    output: Output,
}

impl Args {
    fn sizes(&self) -> [u64; 2] {
        [self.size, SIZE_FACTOR * self.size]
    }

    /// Returns the datasets and recipes that the filters select.
    fn selection(&self) -> Result<Vec<Dataset>> {
        let mut datasets = recipes::datasets()?;
        let names = Vec::from_iter(datasets.iter().map(|dataset| dataset.name));
        for name in &self.data {
            ensure!(names.contains(&name.as_str()), "{name} is not among the datasets: {}", names.join(", "));
        }
        datasets.retain(|dataset| self.data.is_empty() || self.data.iter().any(|name| name == dataset.name));

        for name in &self.commands {
            let mut recipes = datasets.iter().flat_map(|dataset| &dataset.recipes);
            ensure!(recipes.any(|recipe| recipe.measures(name)), "the datasets have no recipe for {name}");
        }
        let is_selected = |recipe: &Recipe| {
            self.commands.is_empty() || self.commands.iter().any(|name| recipe.measures(name))
        };
        for dataset in &mut datasets {
            dataset.recipes.retain(is_selected);
        }
        datasets.retain(|dataset| !dataset.recipes.is_empty());
        Ok(datasets)
    }
}

pub(crate) fn run(args: &Args) -> Result<()> {
    interrupt::catch_signals()?;
    let datasets = args.selection()?;
    let valkey = process::recent_valkey(Peer::ValkeyServer.program())?;
    let rumour = process::version(&args.rumour.path).context("--rumour is not a rumour binary")?;
    let results =
        report::measure_each(&args.layouts, name, |layout| measure_layout(*layout, &datasets, args))?;

    let outcomes = || results.measured.iter().flat_map(|(_, rows)| rows);
    let failures =
        Vec::from_iter(outcomes().filter_map(|row| row.as_ref().err()).map(|error| format!("{error:#}")));
    let mut rows = Vec::from_iter(outcomes().flatten());
    rows.sort_by(|left, right| right.cpu_ratio().total_cmp(&left.cpu_ratio()));
    let [small, large] = args.sizes();
    let report = json!({
        "rumour": rumour,
        "valkey": valkey,
        "small_size": small,
        "large_size": large,
        "flagged_rows": rows.iter().filter(|row| !row.flags().is_empty()).count(),
        "failed": failures,
        "rows": Vec::from_iter(rows.into_iter().map(Row::to_json)),
    });
    args.output.print(&report, COLUMNS);
    ensure!(failures.is_empty(), "{} rows have failed", failures.len());
    results.check()
}

fn measure_layout(layout: Layout, datasets: &[Dataset], args: &Args) -> Result<Vec<Result<Row>>> {
    let mut rows = Vec::new();
    for alike in datasets.chunk_by(|left, right| left.config == right.config) {
        rows.extend(measure_on_new_servers(layout, alike, args)?);
    }
    Ok(rows)
}

/// Measures datasets that need the same configuration.
fn measure_on_new_servers(layout: Layout, datasets: &[Dataset], args: &Args) -> Result<Vec<Result<Row>>> {
    let mut rumour = System::start(Peer::Rumour, layout, datasets[0].config, args)?;
    let commands = DataCommands::fetch(&mut rumour.client)?;
    commands.check_covered(&recipes::datasets()?)?;
    let mut systems = [rumour, System::start(Peer::ValkeyServer, layout, "", args)?];

    let mut rows = Vec::new();
    for dataset in datasets {
        let started = Instant::now();
        let title = format!("{}/{}", name(&layout), dataset.name);
        let [small, large] = args.sizes().map(|size| measure_dataset(&mut systems, dataset, size, &commands));
        interrupt::check()?;
        for ((recipe, small), large) in dataset.recipes.iter().zip(small).zip(large) {
            let row = small.and_then(|small| {
                let large = large?;
                let [rumour, valkey] = [0, 1].map(|side| [small[side], large[side]]);
                Ok(Row {
                    layout,
                    dataset: dataset.name,
                    command: recipe.command,
                    allowed_growth: recipe.allowed_growth,
                    rumour,
                    valkey,
                })
            });
            rows.push(row.with_context(|| format!("{title}: {}", recipe.command)));
        }
        eprintln!("{title}: measured in {:.1?}", started.elapsed());
    }
    Ok(rows)
}

/// Returns the costs of each recipe in rumour and in Valkey. After a failure, the keys are written again.
fn measure_dataset(
    systems: &mut [System; 2],
    dataset: &Dataset,
    size: u64,
    commands: &DataCommands,
) -> Vec<Result<[Cost; 2]>> {
    let mut outcomes: Vec<Result<_>> = Vec::new();
    for recipe in &dataset.recipes {
        let needs_keys = outcomes.last().is_none_or(Result::is_err);
        outcomes.push(caught(|| {
            interrupt::check()?;
            if needs_keys {
                systems.iter_mut().try_for_each(|system| system.fill(dataset, size))?;
            }
            let [rumour, valkey] = systems.each_mut().map(|system| {
                system.measure(dataset, recipe, commands.is_write(recipe)).with_context(|| system.peer.name())
            });
            let costs = [rumour?, valkey?];
            ensure!(
                recipe.varies || !costs[0].is_blank || costs[1].is_blank,
                "only Valkey has found or changed data"
            );
            Ok(costs)
        }));
    }
    outcomes
}
