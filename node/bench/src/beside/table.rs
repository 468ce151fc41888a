//! Prints the medians as a table with ratios, or as JSON.

use anyhow::{Context, Result};
use serde::Deserialize;
use serde_json::{Value, json};

use super::plan::{Access, Case, Kind, Memory};
use crate::support::median;
use crate::support::table::print_aligned;

/// The JSON name, column title and number of decimals of each measure.
const MEASURES: [(&str, &str, usize); 6] = [
    ("requests_s", "requests/s", 0),
    ("p50_us", "p50 µs", 0),
    ("p99_us", "p99 µs", 0),
    ("p999_us", "p99.9 µs", 0),
    ("processor_us", "CPU µs/request", 2),
    ("bytes_a_key", "bytes/key", 0),
];

pub(crate) type Measures = [f64; MEASURES.len()];

pub(crate) struct Row {
    pub(crate) case: Case,
    pub(crate) measures: Measures,
    /// The requests per second of each round.
    rates: Vec<f64>,
}

impl Row {
    /// Builds a row from the median of each measure.
    pub(crate) fn of(case: Case, rounds: &[Measures]) -> Self {
        Self {
            case,
            measures: std::array::from_fn(|measure| median(rounds.iter().map(|round| round[measure]))),
            rates: rounds.iter().map(|round| round[0]).collect(),
        }
    }

    pub(crate) fn to_json(&self) -> Value {
        let mut row = json!(self.case);
        row["rates"] = json!(self.rates);
        for ((name, ..), measure) in MEASURES.iter().zip(self.measures) {
            row[*name] = json!(measure);
        }
        row
    }

    fn from_json(row: &Value) -> Result<Self> {
        let mut measures = Measures::default();
        for ((name, ..), measure) in MEASURES.iter().zip(&mut measures) {
            *measure = row[*name].as_f64().with_context(|| format!("no {name}"))?;
        }
        let rates = Vec::deserialize(&row["rates"]).unwrap_or_default();
        Ok(Self { case: Case::deserialize(row)?, measures, rates })
    }

    /// Returns the lowest and the highest ratio to the rate of `base` in the same round.
    fn spread(&self, base: &Self) -> Option<String> {
        let ratios = || self.rates.iter().zip(&base.rates).map(|(rate, base)| rate / base);
        Some(format!("{:.2} to {:.2}", ratios().reduce(f64::min)?, ratios().reduce(f64::max)?))
    }
}

/// Reads the output of `--json`.
pub(crate) fn read(path: &std::path::Path) -> Result<Vec<Row>> {
    let read = || -> Result<_> {
        let run: Value = serde_json::from_slice(&std::fs::read(path)?)?;
        run["rows"].as_array().context("no rows")?.iter().map(Row::from_json).collect()
    };
    read().with_context(|| path.display().to_string())
}

/// Prints a table for each setting. `base` returns the row that a case's ratios refer to.
pub(crate) fn print<'a>(rows: &'a [Row], base: impl Fn(&Case) -> Option<&'a Row>) {
    let setting = |row: &Row| (row.case.nodes, row.case.memory, row.case.value_bytes, row.case.access);
    for rows in rows.chunk_by(|one, other| setting(one) == setting(other)) {
        let (nodes, memory, value_bytes, access) = setting(&rows[0]);
        let nodes = if nodes == 1 { "One node".to_owned() } else { format!("{nodes} nodes") };
        let memory = if memory == Memory::Full { "full" } else { "no memory limit" };
        let access = if access == Access::Uniform { "uniform" } else { "Zipf" };
        println!("\n{nodes}, {memory}; values of {value_bytes} bytes, {access} access:\n");
        let titles = ["load", "pipeline", "server"].into_iter().chain(MEASURES.map(|(_, title, _)| title));
        let mut lines =
            vec![titles.chain(["spread of the rate's ratio"]).map(str::to_owned).collect::<Vec<_>>()];
        lines.extend(rows.iter().map(|row| line(row, base(&row.case))));
        print_aligned(&lines);
    }
}

fn line(row: &Row, base: Option<&Row>) -> Vec<String> {
    let Case { nodes, load, pipeline, copies, server, .. } = row.case;
    let mut line =
        vec![load.label().to_owned(), pipeline.to_string(), server.label(nodes, copies, load != Kind::Get)];
    let base = base.filter(|base| !std::ptr::eq(*base, row));
    for (at, (_, _, digits)) in MEASURES.into_iter().enumerate() {
        let ratio = base.map(|base| format!(" ({:.2})", row.measures[at] / base.measures[at]));
        line.push(format!("{:.digits$}{}", row.measures[at], ratio.unwrap_or_default()));
    }
    line.push(base.and_then(|base| row.spread(base)).unwrap_or_default());
    line
}
