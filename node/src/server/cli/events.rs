//! `rumour events`: prints recent cluster events, or streams new ones.

use reqwest::Method;
use serde_json::Value;

use super::admin_client::AdminClient;
use super::args::{EventsArgs, QueryArgs};
use super::output::{outln, print_json, time_text};
use super::{Failure, conflicts};

pub(super) fn events(args: &EventsArgs) -> Result<(), Failure> {
    if args.follow {
        return follow_events(&args.ask, "events", describe);
    }
    let events: Vec<Value> = AdminClient::new(&args.ask.door)?.get("events/recent")?;
    if args.ask.json {
        return print_json(&events);
    }
    for event in &events {
        outln!("{}", describe(event))?;
    }
    Ok(())
}

/// Prints the event stream at a path under `/api/v1/` of the admin port, until interrupted or the node stops.
pub(super) fn follow_events(
    ask: &QueryArgs,
    path: &str,
    describe: fn(&Value) -> String,
) -> Result<(), Failure> {
    let client = AdminClient::new(&ask.door)?;
    for data in client.events(Method::GET, path)? {
        outln!(
            "{}",
            if ask.json { data } else { describe(&serde_json::from_str(&data).map_err(Failure::failed)?) }
        )?;
    }
    Err(Failure::failed(format!(
        "{}/api/v1/{path} has ended: the node has stopped, or the connection was lost",
        client.address()
    )))
}

/// Formats an event as its time, its type and its remaining fields as `name=value`.
pub(super) fn describe(event: &Value) -> String {
    let at = time_text(event["at_ms"].as_u64().unwrap_or_default());
    let what = event["event"].as_str().unwrap_or("?").replace('_', " ");
    if what == "conflict" {
        return format!("{at} {what}: {}", conflicts::describe(event));
    }
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let fields = event.as_object().into_iter().flatten();
    let fields = fields.filter(|(name, _)| !matches!(name.as_str(), "at_ms" | "event"));
    let fields: Vec<String> = fields.map(|(name, value)| format!("{name}={}", text(value))).collect();
    format!("{at} {what} {}", fields.join(" ")).trim_end().to_owned()
}
