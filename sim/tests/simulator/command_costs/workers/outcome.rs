//! Compares what a sample has done at a worker and at a server, and lists the differences that are allowed.

use super::Placement;
use crate::command_costs::sample::{Form, Sample};

/// These commands fail at a worker, with an error that says so. The manual lists them.
const FOR_SERVERS: &[&str] = &["DBSIZE", "INFO keyspace", "SAVE", "BGSAVE", "LASTSAVE", "SHUTDOWN SAVE"];
const SERVER_ADVICE: &str = "to a server";

/// A transaction lists other nodes' keys by blocking its thread, so in a runtime with one thread, like the simulator's,
/// these commands fail at every node that lacks some keys.
const LISTINGS: &[&str] = &["KEYS", "SCAN", "RANDOMKEY", "CLUSTER COUNTKEYSINSLOT", "CLUSTER GETKEYSINSLOT"];
const LISTING_ADVICE: &str = "run the command outside the transaction";

/// These commands return random elements or tokens, so only the numbers and lengths of the strings must agree.
const RANDOM: &[&str] = &["SPOP", "SRANDMEMBER", "HRANDFIELD", "ZRANDMEMBER", "RUMOUR.FETCH"];

/// The replies to these commands describe a node or a connection, so only their errors must agree.
const ABOUT_THE_NODE: &[&str] = &[
    "ACL GENPASS",
    "CLIENT ID",
    "CLIENT INFO",
    "CLIENT LIST",
    "CLUSTER INFO",
    "CLUSTER LINKS",
    "CLUSTER MYID",
    "CLUSTER MYSHARDID",
    "CLUSTER NODES",
    "CLUSTER SHARDS",
    "CLUSTER SLOTS",
    "HELLO",
    "INFO",
    "LATENCY HISTOGRAM",
    "ROLE",
    "SLOWLOG LEN",
    "TIME",
];

/// The replies to these commands measure how a key is used, which includes the runs' own reads and round trips.
const MEASUREMENTS: &[&str] = &["OBJECT FREQ", "XINFO CONSUMERS"];

/// `WAIT` counts the owners other than the node itself, so a worker finds one more.
const COUNTS_OTHER_OWNERS: &[&str] = &["WAIT"];

/// The value that this command stores is a time.
const STORES_TIME: &[&str] = &["CL.THROTTLE"];

/// Errors that would make a comparison meaningless if both nodes returned them.
const OUTAGES: &[&str] = &["-TRYAGAIN", "-NOQUORUM", "-UNCONFIRMED", "-LOADING", "-OOM"];

/// The most by which the two runs of a sample are apart.
const TIME_BETWEEN_RUNS_S: f64 = 3.0;
/// The samples use no smaller numbers for times and timeouts.
const SECONDS_MIN: f64 = 70_001.0;

pub(super) struct Outcome {
    pub(super) reply: String,
    /// The keys as the same node shows them at once.
    pub(super) keys_at_node: String,
    /// The keys as a server shows them after their replication.
    pub(super) keys_at_server: String,
}

/// Returns the first difference that is not allowed.
pub(super) fn compare(
    placement: Placement,
    sample: Sample,
    form: Form,
    server: &Outcome,
    worker: &Outcome,
) -> Result<(), String> {
    if OUTAGES.iter().any(|outage| server.reply.contains(outage)) {
        return Err(format!("the server replied {:?}", server.reply));
    }
    if is_among(sample, FOR_SERVERS) {
        if errors(&worker.reply).contains(SERVER_ADVICE) {
            return Ok(());
        }
        // A script runs at a server, and so does a routed count of the keys. Both must get that server's answer.
        let is_routed = placement == Placement::Preset && is_among(sample, &["DBSIZE"]);
        if form != Form::Script && !is_routed {
            return Err(format!("the worker replied {:?}", worker.reply));
        }
    }

    if form == Form::Transaction && is_among(sample, LISTINGS) && worker.reply.contains(LISTING_ADVICE) {
        return Ok(());
    }

    compare_lines("the reply", &reply_part(sample, &server.reply), &reply_part(sample, &worker.reply))?;
    for (part, server, worker) in [
        ("a read at once", &server.keys_at_node, &worker.keys_at_node),
        ("a later read", &server.keys_at_server, &worker.keys_at_server),
    ] {
        compare_lines(part, &keys_part(sample, server), &keys_part(sample, worker))?;
    }
    Ok(())
}

/// Returns the part of a reply that must agree.
fn reply_part(sample: Sample, reply: &str) -> String {
    if is_among(sample, ABOUT_THE_NODE) {
        errors(reply)
    } else if is_among(sample, RANDOM) {
        shape(reply)
    } else if is_among(sample, MEASUREMENTS) || is_among(sample, COUNTS_OTHER_OWNERS) {
        without_numbers(reply)
    } else {
        reply.to_owned()
    }
}

/// Returns the part of a description of keys that must agree.
fn keys_part(sample: Sample, keys: &str) -> String {
    if is_among(sample, RANDOM) {
        shape(keys)
    } else if is_among(sample, STORES_TIME) {
        without_numbers(keys)
    } else {
        keys.to_owned()
    }
}

fn is_among(sample: Sample, commands: &[&str]) -> bool {
    let request = format!("{sample} ").replace(';', " ");
    commands.iter().any(|command| request.starts_with(&format!("{command} ")))
}

fn errors(text: &str) -> String {
    Vec::from_iter(text.lines().filter(|line| line.starts_with('-'))).join("\n")
}

/// Drops the content of all strings.
fn shape(text: &str) -> String {
    Vec::from_iter(text.lines().filter(|line| line.starts_with(['-', '+', '*', '$', ':']))).join("\n")
}

fn without_numbers(text: &str) -> String {
    text.replace(is_numeric, "")
}

fn is_numeric(character: char) -> bool {
    character.is_ascii_digit() || character == '.'
}

fn compare_lines(part: &str, server: &str, worker: &str) -> Result<(), String> {
    let server = Vec::from_iter(server.lines());
    let worker = Vec::from_iter(worker.lines());
    let common = server.iter().zip(&worker).take_while(|(server, worker)| are_alike(server, worker)).count();
    if common == server.len().max(worker.len()) {
        return Ok(());
    }
    let excerpt = |lines: &[&str]| lines[common.saturating_sub(2)..lines.len().min(common + 4)].join(" ");
    Err(format!(
        "{part} has `{:.200}` at the server, and `{:.200}` at the worker",
        excerpt(&server),
        excerpt(&worker)
    ))
}

/// Returns whether two lines are equal, apart from the time that has passed.
fn are_alike(one: &str, other: &str) -> bool {
    let numbers = |line: &str| {
        let runs = line.split(|character| !is_numeric(character));
        Vec::from_iter(runs.filter_map(|run| run.parse::<f64>().ok()))
    };
    if one == other {
        return true;
    }
    let [these, those] = [one, other].map(numbers);
    without_numbers(one) == without_numbers(other)
        && these.len() == those.len()
        && these.into_iter().zip(those).all(|(this, that)| (this - that).abs() <= tolerance(this))
}

fn tolerance(number: f64) -> f64 {
    if number >= 1_000.0 * SECONDS_MIN {
        1_000.0 * TIME_BETWEEN_RUNS_S
    } else if number >= SECONDS_MIN {
        TIME_BETWEEN_RUNS_S
    } else {
        0.0
    }
}
