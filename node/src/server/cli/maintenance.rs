//! `rumour maintenance`.

use reqwest::Method;
use serde_json::Value;

use super::Failure;
use super::admin_client::AdminClient;
use super::args::MaintenanceArgs;
use super::output::{outln, print_json, time_text};

pub(super) fn maintenance(args: &MaintenanceArgs) -> Result<(), Failure> {
    let seconds = args.time.as_secs_f64().ceil();
    let node = args.node.as_ref().map_or_default(|node| format!("&node={node}"));
    let kept: Value = AdminClient::new(&args.ask.door)?
        .json(Method::PUT, &format!("maintenance?seconds={seconds}{node}"))?;
    let node = kept["node"].as_str().unwrap_or_default();
    match kept["until_ms"].as_u64().filter(|_| seconds > 0.0) {
        _ if args.ask.json => print_json(&kept),
        Some(until_ms) => outln!(
            "{node} keeps its slots until {}, even while it is down; do not stop another node until then",
            time_text(until_ms)
        ),
        None => outln!("{node} is not in maintenance: its slots move if it goes down"),
    }
}
