//! `rumour conflicts`: counts the concurrent writes that lost a conflict, or streams them live.

use serde_json::Value;

use super::Failure;
use super::admin_client::AdminClient;
use super::args::ConflictsArgs;
use super::events::follow_events;
use super::output::outln;

pub(super) fn conflicts(args: &ConflictsArgs) -> Result<(), Failure> {
    if args.follow {
        return follow_events(&args.ask, "conflicts", describe);
    }
    let status: rumour::Status = AdminClient::new(&args.ask.door)?.get("status")?;
    if args.ask.json {
        return outln!("{}", serde_json::to_string(&status.conflicts_by_namespace).map_err(Failure::failed)?);
    }
    outln!("{} concurrent writes lost", status.conflicts)?;
    for (namespace, count) in &status.conflicts_by_namespace {
        outln!("{namespace:<20} {count}")?;
    }
    Ok(())
}

/// Formats a conflict as one line of text.
pub(super) fn describe(conflict: &Value) -> String {
    if let Some(missed) = conflict["missed"].as_u64() {
        return format!("({missed} events were missed)");
    }
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let side = |side: &Value| {
        let node = side["node"].as_str().unwrap_or("?");
        let written = &side["written"];
        match written["value"].as_str() {
            Some(value) => format!("{value:?} by {node} at {}", text(&side["stamp"])),
            None => format!("{} by {node} at {}", text(&written["what"]), text(&side["stamp"])),
        }
    };
    let element = conflict["element"].as_str().map_or_default(|element| format!(" [{element}]"));
    let database = conflict["database"].as_u64().filter(|database| *database > 0);
    let database = database.map_or_default(|database| format!("database {database}, "));
    format!(
        "{}: {database}{}{element}: {} lost to {}",
        text(&conflict["namespace"]),
        text(&conflict["key"]),
        side(&conflict["losing"]),
        side(&conflict["winning"])
    )
}
