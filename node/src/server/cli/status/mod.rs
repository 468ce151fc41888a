//! `rumour status` and `rumour health`: query a node's admin port and print the response.

mod full;
mod sections;
mod summary;

use std::io::{IsTerminal, stdout};

use bytesize::ByteSize;
use rumour::admin::{Overview, Verdict};
use rumour::snapshot::SnapshotInfo;
use rumour::status::{MemberStatus, RoutingStatus};
use rumour::{MemberState, Status};
use serde::{Deserialize, Serialize};

use super::Failure;
use super::admin_client::AdminClient;
use super::advice::AdminFlags;
use super::args::{AdminArgs, StatusArgs};
use super::output::{outln, print_json, time_text};

#[derive(Serialize, Deserialize)]
struct Report {
    #[serde(flatten)]
    status: Status,
    verdict: Verdict,
}

pub(super) fn status(args: &StatusArgs) -> Result<(), Failure> {
    let client = AdminClient::new(&args.ask.door)?;
    let report: Report = client.get("status")?;
    if args.ask.json {
        return print_json(&report);
    }
    // Ignore errors: a node refuses the overview under an unlisted host name, and the status is still worth
    // printing.
    let overview: Option<Overview> = client.get("overview").ok();
    let flags = AdminFlags::new(&args.ask.door);
    let print = if !args.verbose && stdout().is_terminal() { summary::print } else { full::print };
    print(&report.status, &report.verdict, overview.as_ref(), &flags)
}

pub(super) fn health(door: &AdminArgs, ready: bool) -> Result<(), Failure> {
    let client = AdminClient::for_health(door)?;
    match client.text(if ready { "readyz" } else { "healthz" })?.as_str() {
        "ok\n" => outln!("ok"),
        _ => Err(Failure::failed(format!("{} does not answer like a rumour node", client.address()))),
    }
}

/// Returns a member's state for a table below the verdict, where "healthy" would read as a second verdict.
pub(super) fn state_text(state: MemberState) -> String {
    match state {
        MemberState::Healthy => "up".to_owned(),
        state => state.to_string(),
    }
}

pub(super) fn describe_snapshot(snapshot: &SnapshotInfo) -> String {
    let SnapshotInfo { number, keys, took_ms, .. } = snapshot;
    let at = time_text(snapshot.began_ms);
    let size = ByteSize(snapshot.bytes).display().si();
    format!("snapshot {number} of {at}: {keys} keys, {size}, taken in {took_ms} ms")
}

/// Names the primary, and what it does in a partition.
pub(super) fn describe_primary(routing: &RoutingStatus) -> String {
    let primary = match (&routing.primary, &routing.relay) {
        (Some(node), Some(relay)) => format!("{node} is the primary of all keys, reached through {relay}"),
        (Some(node), None) => format!("{node} is the primary of all keys"),
        (None, _) if routing.has_one_primary => "no node is the primary at present".to_owned(),
        (None, _) => format!("this node is the primary of {} slots", routing.slots),
    };
    let sides = if routing.needs_majority { "only a majority continues" } else { "both sides continue" };
    format!("routing: {}, {primary}; in a partition {sides}", routing.route)
}

/// Prints a table of members.
pub(super) fn print_members(members: &[MemberStatus]) -> Result<(), Failure> {
    outln!("{:<20} {:<22} {:<8} {:<16} {:<8} clock", "node", "address", "state", "incarnation", "queued")?;
    for member in members {
        outln!(
            "{:<20} {:<22} {:<8} {:<16} {:<8} {}",
            member.node.to_string(),
            member.addr,
            member.state.to_string(),
            member.incarnation,
            member.queued,
            clock_text(member)
        )?;
    }
    Ok(())
}

/// Formats the offset of a member's clock from the other members' clocks.
fn clock_text(member: &MemberStatus) -> String {
    match member.clock_off_ms {
        None => "-".to_owned(),
        Some(off_ms) if member.clock_fault => format!("{off_ms:+} ms: FAULTY"),
        Some(off_ms) => format!("{off_ms:+} ms"),
    }
}
