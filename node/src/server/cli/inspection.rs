//! `rumour inspect` and `rumour verify`: compare the owners' copies of one key, or of all keys.

use clap::Args;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;
use rumour::NodeId;
use rumour::internals::{Agreement, Inspection, KeyCopy, KeyName, Verification};
use rumour::placement::SLOTS;

use super::Failure;
use super::admin_client::AdminClient;
use super::args::QueryArgs;
use super::operation::run_operation;
use super::output::{outln, print_json, time_text};

const COLUMNS: [&str; 8] = ["owner", "type", "size", "expires", "written", "writer", "version", "clock"];

#[derive(Debug, Args)]
pub(crate) struct InspectArgs {
    /// The key, including the prefix of its namespace
    key: String,
    /// The key's database
    #[arg(long, short = 'n', default_value_t = 0, value_name = "N")]
    database: u8,
    /// Decode escapes such as \x00 in the key, as `verify` and `conflicts` print them
    #[arg(long)]
    escaped: bool,
    #[command(flatten)]
    ask: QueryArgs,
}

pub(super) fn inspect(args: &InspectArgs) -> Result<(), Failure> {
    let key = utf8_percent_encode(&args.key, NON_ALPHANUMERIC);
    let path = format!("inspect?key={key}&database={}&escaped={}", args.database, args.escaped);
    let inspection: Inspection = AdminClient::new(&args.ask.door)?.get(&path)?;
    if args.ask.json {
        return print_json(&inspection);
    }
    let mut rows = vec![COLUMNS.map(str::to_owned).to_vec()];
    rows.extend(inspection.copies.iter().map(|(owner, copy)| row(owner, copy)));
    rows.extend(inspection.unchecked.iter().map(|(owner, reason)| vec![owner.to_string(), reason.clone()]));
    rows[1..].sort();

    outln!("{} is in slot {}", quoted(&inspection.name), inspection.name.slot)?;
    print_table(&rows)?;
    outln!("{}", conclusion(inspection.agreement))
}

pub(super) fn verify(args: &QueryArgs) -> Result<(), Failure> {
    let report: Verification = run_operation(args, Method::GET, "verify")?;
    let printed = if args.json { print_json(&report) } else { print_report(&report) };
    // A closed pipe must not turn a difference into a success.
    if report.agreement == Agreement::Agree { printed } else { Err(Failure::Reported) }
}

fn row(owner: &NodeId, copy: &KeyCopy) -> Vec<String> {
    let Some(entry) = &copy.entry else {
        let state = if copy.may_be_evicted { "absent or evicted" } else { "absent" };
        return vec![owner.to_string(), state.to_owned()];
    };
    let clock: Vec<String> = entry.clock.iter().map(|(writer, seq)| format!("{writer}:{seq}")).collect();
    vec![
        owner.to_string(),
        entry.type_name.clone(),
        format!("{} B", entry.bytes),
        entry.expires_at_ms.map_or_else(|| "never".to_owned(), time_text),
        time_text(entry.written_at_ms),
        entry.writer.clone(),
        format!("{:.8}", entry.version),
        clock.join(" "),
    ]
}

/// Prints aligned columns. The last cell of a row may span the remaining ones.
fn print_table(rows: &[Vec<String>]) -> Result<(), Failure> {
    for row in rows {
        let mut cells = Vec::new();
        for (column, cell) in row.iter().enumerate() {
            let longer_rows = rows.iter().filter(|other| other.len() > column + 1);
            let width = longer_rows.map(|other| other[column].len()).max().unwrap_or(0);
            cells.push(format!("{cell:<width$}"));
        }
        outln!("{}", cells.join("  ").trim_end())?;
    }
    Ok(())
}

fn print_report(report: &Verification) -> Result<(), Failure> {
    outln!("{SLOTS} slots, {} with different digests", report.unequal_slots)?;
    let harmless = [
        ("keys with writes in flight", report.in_flight),
        ("keys that change too often to compare", report.changing),
        ("keys that some owners have evicted", report.evicted),
    ];
    for (what, count) in harmless.into_iter().filter(|(_, count)| *count > 0) {
        outln!("{what}: {count}")?;
    }
    for name in &report.differences {
        outln!("{} in slot {} differs", quoted(name), name.slot)?;
    }
    if report.is_truncated {
        outln!("more keys differ; the comparison ended here")?;
    }
    for (owner, reason) in &report.unchecked {
        outln!("{owner} was not compared: {reason}")?;
    }
    if report.agreement == Agreement::Agree && report.changing > 0 {
        return outln!("The owners agree on all keys that could be compared.");
    }
    outln!("{}", conclusion(report.agreement))
}

fn quoted(name: &KeyName) -> String {
    match name.database {
        0 => format!("\"{}\"", name.key),
        database => format!("\"{}\" of database {database}", name.key),
    }
}

fn conclusion(agreement: Agreement) -> &'static str {
    match agreement {
        Agreement::Agree => "The owners agree.",
        Agreement::Differ => "The owners differ.",
        Agreement::Unknown => "Not every owner could be compared.",
    }
}
