//! `rumour debug`: collects diagnostics for troubleshooting in one file, without secrets, keys or values.

use std::fs::OpenOptions;
use std::io::Write;

use rumour::admin::without_data;
use serde_json::{Map, Value};

use super::admin_client::AdminClient;
use super::args::DebugArgs;
use super::output::{complain, outln};
use super::{Failure, text_file};

const PARTS: [&str; 4] = ["overview", "config-history", "events/recent", "slots"];

pub(super) fn debug(args: &DebugArgs) -> Result<(), Failure> {
    let client = AdminClient::new(&args.door)?;
    let mut bundle = Map::from_iter([("status".to_owned(), client.get("status")?)]);
    // A node in trouble may fail to answer one part, and the others are still useful.
    let or_missing = |part: &str, answer: Result<Value, Failure>| {
        answer.map_err(Failure::into_text).unwrap_or_else(|why| {
            complain(&format!("{part} is omitted: {why}"));
            Value::Null
        })
    };
    bundle.extend(PARTS.map(|part| (part.to_owned(), or_missing(part, client.get(part)))));
    bundle.insert(
        "metrics".to_owned(),
        or_missing("metrics", client.text("metrics").map(|text| text.lines().collect())),
    );
    let bundle = without_data(Value::Object(bundle));
    let file = text_file::private(OpenOptions::new().write(true).create_new(true)).open(&args.out);
    let written = file.and_then(|mut file| file.write_all(format!("{bundle:#}\n").as_bytes()));
    written.map_err(|error| {
        Failure::failed(format!("cannot write {}: {error}; name another file with --out", args.out.display()))
    })?;
    outln!(
        "{} contains the cluster's names, addresses, statistics and events, but no secrets, keys or values",
        args.out.display()
    )
}
