//! `rumour config-history` and `rumour forget`: show past membership changes, and remove a member manually.

use reqwest::Method;
use rumour::NodeId;
use rumour::membership::ConfigurationChange;

use super::Failure;
use super::admin_client::AdminClient;
use super::args::{ForgetArgs, QueryArgs};
use super::output::{outln, print_json, time_text};

pub(super) fn history(args: &QueryArgs) -> Result<(), Failure> {
    let changes: Vec<ConfigurationChange> = AdminClient::new(&args.door)?.get("config-history")?;
    if args.json {
        return print_json(&changes);
    }
    if changes.is_empty() {
        outln!("this node has not joined a cluster yet")?;
        return Ok(());
    }
    outln!("{:<8} {:<25} {:<8} change", "number", "known since", "members")?;
    for change in &changes {
        let at = time_text(change.at_ms);
        outln!("{:<8} {at:<25} {:<8} {}", number(change), change.members.len(), describe(change))?;
    }
    Ok(())
}

fn number(change: &ConfigurationChange) -> String {
    match change.generation {
        0 => change.number.to_string(),
        generation => format!("{}.{generation}", change.number),
    }
}

fn describe(change: &ConfigurationChange) -> String {
    let named = |sign: &str, nodes: &[NodeId], note: &str| {
        nodes.iter().map(|node| format!("{sign}{node}{note}")).collect::<Vec<_>>()
    };
    let mut parts = named("+", &change.added, "");
    parts.extend(named("-", &change.removed, ""));
    parts.extend(named("", &change.restarted, " restarted"));
    parts.join(", ")
}

pub(super) fn forget(args: &ForgetArgs) -> Result<(), Failure> {
    let node = &args.node;
    let segment = if node.contains(':') {
        // The address of a seed may have characters that a path must not.
        Vec::from_iter(node.bytes().map(|byte| format!("%{byte:02X}"))).concat()
    } else {
        node.parse::<NodeId>().map_err(|error| Failure::usage(format!("{node:?}: {error}")))?.to_string()
    };
    let response: serde_json::Value =
        AdminClient::new(&args.ask.door)?.json(Method::DELETE, &format!("members/{segment}"))?;
    if args.ask.json { outln!("{response}") } else { outln!("{node} has been forgotten") }
}
