//! Prints results as JSON or as tables.

use hdrhistogram::Histogram;
use serde_json::{Value, json};

#[derive(clap::Args)]
pub(crate) struct Output {
    /// Prints JSON.
    #[arg(long)]
    json: bool,
}

impl Output {
    /// Prints a report. As text, each field is a line, and each list of rows is a table of the space-separated
    /// `columns`. A column such as `a/b` is a nested field.
    pub(crate) fn print(&self, report: &Value, columns: &str) {
        if self.json {
            println!("{report}");
        } else {
            print_text("", report, &Vec::from_iter(columns.split(' ')));
        }
    }
}

fn print_text(name: &str, value: &Value, columns: &[&str]) {
    match value {
        Value::Array(rows) if value[0].get(columns[0]).is_some() => {
            let title = |column: &&str| column.rsplit('/').next().unwrap_or_default().replace('_', " ");
            let cell = |row: &Value, column| row.pointer(&format!("/{column}")).map_or_default(text);
            let line = |row| columns.iter().map(|column| cell(row, column)).collect();
            let titles = columns.iter().map(title).collect();
            println!();
            print_aligned(&Vec::from_iter([titles].into_iter().chain(rows.iter().map(line))));
            println!();
        }
        Value::Array(items) => items.iter().for_each(|item| print_text(name, item, columns)),
        Value::Object(fields) => {
            let (lists, others): (Vec<_>, Vec<_>) = fields.iter().partition(|(_, field)| field.is_array());
            others.into_iter().chain(lists).for_each(|(name, field)| print_text(name, field, columns));
        }
        _ => println!("{}: {}", name.replace('_', " "), text(value)),
    }
}

fn text(value: &Value) -> String {
    match (value, value.as_f64().filter(|_| value.is_f64())) {
        (Value::Null, _) => String::new(),
        (Value::String(text), _) => text.clone(),
        (_, Some(number @ 1_000.0..)) => format!("{number:.0}"),
        (_, Some(number @ 1.0..)) => format!("{number:.2}"),
        (_, Some(number)) => format!("{number:.4}"),
        _ => value.to_string(),
    }
}

/// Adds the fields `p50_UNIT`, `p99_UNIT`, `p999_UNIT` and `max_UNIT` to a row.
pub(crate) fn with_latencies(mut row: Value, took: &Histogram<u64>, unit: &str) -> Value {
    for (name, quantile) in [("p50", 0.5), ("p99", 0.99), ("p999", 0.999), ("max", 1.0)] {
        row[format!("{name}_{unit}")] = json!(took.value_at_quantile(quantile));
    }
    row
}

/// Prints a Markdown table whose columns are aligned. The first line holds the titles.
pub(crate) fn print_aligned(lines: &[Vec<String>]) {
    let width =
        |column: usize| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or_default();
    let widths: Vec<usize> = (0..lines[0].len()).map(width).collect();
    let rule: Vec<String> = widths.iter().map(|width| "-".repeat(*width)).collect();
    for line in [&lines[0], &rule].into_iter().chain(&lines[1..]) {
        let cells: Vec<_> = line.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        println!("| {} |", cells.join(" | "));
    }
}
