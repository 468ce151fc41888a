//! Compares the CPU time and the rate of requests with Valkey, under the load of `valkey-benchmark`.
//!
//! Every row starts its own servers, so its results are the same alone as in a whole table.

mod generator;
mod plan;
mod system;

use anyhow::{Context, Result, ensure};
use clap::value_parser;
use plan::{Case, Load, Table};
use serde_json::{Value, json};
use system::System;

use crate::support::layout::Layout;
use crate::support::peers::Peer;
use crate::support::rounds::Rounds;
use crate::support::table::Output;
use crate::support::{Binary, cores, interrupt, process, report};

const COLUMNS: &str =
    "row cpu_ratio rate_ratio cpu_us valkey_cpu_us requests_s valkey_requests_s cpu_ratios rate_ratios";

/// Compares CPU time and rates with Valkey with as many copies, using valkey-benchmark with 50 clients and
/// pipelines of 16. Needs Linux and takes about five minutes for each table. Fails if a server answers with an
/// error.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Tables to measure.
    #[arg(long, value_delimiter = ',', default_value = "main")]
    tables: Vec<Table>,
    /// Measures only the rows of the tables that have these layouts.
    #[arg(long, value_delimiter = ',')]
    layouts: Vec<Layout>,
    /// Measures only the rows of the tables that have these loads.
    #[arg(long, value_delimiter = ',')]
    loads: Vec<Load>,
    /// Measures these rows instead of tables. They may combine any layout and load, such as five/hset.
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "LAYOUT/LOAD",
        value_parser = Case::parse,
        conflicts_with_all = ["tables", "layouts", "loads"],
    )]
    rows: Vec<Case>,
    #[command(flatten)]
    rumour: Binary,
    /// Number of rounds; results are medians.
    #[arg(long, default_value_t = 7, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Approximate seconds per system and round.
    #[arg(long, default_value_t = 0.4)]
    seconds: f64,
    /// Number of keys. Full servers get twice as many.
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u64).range(1_000..100_000_000))]
    keys: u64,
    #[command(flatten)]
    output: Output,
}

impl Args {
    fn cases(&self) -> Vec<Case> {
        if !self.rows.is_empty() {
            return self.rows.clone();
        }
        let is_selected = |case: &Case| {
            (self.layouts.is_empty() || self.layouts.contains(&case.layout))
                && (self.loads.is_empty() || self.loads.contains(&case.load))
        };
        self.tables.iter().flat_map(|table| table.cases()).filter(is_selected).collect()
    }
}

pub(crate) fn run(args: &Args) -> Result<()> {
    interrupt::catch_signals()?;
    let cases = args.cases();
    ensure!(!cases.is_empty(), "the tables have no such row; --rows combines any layout and load");
    ensure!(args.seconds > 0.0 && args.seconds <= 20.0, "--seconds must be above 0 and at most 20");
    process::recent_valkey(generator::PROGRAM)?;
    let valkey = process::recent_valkey(Peer::ValkeyServer.program())?;
    let rumour = process::version(&args.rumour.path).context("--rumour is not a rumour binary")?;
    let results = report::measure_each(&cases, Case::to_string, |case| measure(*case, args))?;
    let rows = Vec::from_iter(results.measured.iter().map(|(_, row)| row));
    let report =
        json!({"rumour": rumour, "valkey": valkey, "cores": cores(), "rounds": args.rounds, "rows": rows});
    args.output.print(&report, COLUMNS);
    results.check()
}

fn measure(case: Case, args: &Args) -> Result<Value> {
    let systems =
        [System::prepare(Peer::Rumour, case, args)?, System::prepare(Peer::ValkeyServer, case, args)?];
    let [cpu, rate] = Rounds::alternate(args.rounds, &systems, System::round)?;
    let mut row = json!({"row": case.to_string()});
    for (rounds, name, figure) in [(cpu, "cpu", "cpu_us"), (rate, "rate", "requests_s")] {
        let (medians, [lowest, median, highest]) = (rounds.medians(), rounds.ratios());
        row[figure] = json!(medians.rumour);
        row[format!("valkey_{figure}")] = json!(medians.valkey);
        row[format!("{name}_ratio")] = json!(median);
        row[format!("{name}_ratios")] = json!(format!("{lowest:.2} to {highest:.2}"));
    }
    Ok(row)
}
