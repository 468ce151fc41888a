//! `rumour locks`: shows the lock group with its holders and waiters, or resets it.

use reqwest::Method;
use rumour::NodeId;
use rumour::admin::LockReport;
use rumour::locks::{ClaimInfo, LockInfo};
use rumour::status::{LockStatus, LockTable};
use serde_json::Value;

use super::Failure;
use super::admin_client::AdminClient;
use super::args::{LocksAction, LocksArgs};
use super::output::{outln, print_json};

const NO_GROUP: &str = "there is no lock group: no lock, register or strong key has been used";

pub(super) fn locks(args: &LocksArgs) -> Result<(), Failure> {
    let client = AdminClient::new(&args.ask.door)?;
    if args.action == Some(LocksAction::Reset) {
        let response: Value = client.json(Method::DELETE, "locks")?;
        return match response["reset"].as_bool() {
            _ if args.ask.json => print_json(&response),
            Some(true) => {
                outln!("the lock group has ended, and its locks, registers and strong keys are gone")
            }
            _ => outln!("{NO_GROUP}"),
        };
    }
    let report: LockReport = client.get("locks")?;
    if args.ask.json { print_json(&report) } else { print(&report) }?;
    report.error.map_or(Ok(()), |error| Err(Failure::Failed(format!("cannot list the locks: {error}"))))
}

fn print(LockReport { group, list, .. }: &LockReport) -> Result<(), Failure> {
    for (prefix, node) in group.iter().flat_map(|group| &group.disputed) {
        outln!("the strong prefix {prefix:?} is declared differently at {node}")?;
    }
    let Some(group) = group.as_ref().filter(|group| group.generation > 0) else {
        return outln!("{NO_GROUP}");
    };
    print_group(group)?;
    if !list.locks.is_empty() {
        outln!("\n{:<30} {:<14} {:<20} {:<17} lease left", "lock", "state", "node", "fencing token")?;
    }
    list.locks.iter().try_for_each(print_lock)?;
    match list.total.saturating_sub(list.locks.len() as u64) {
        0 => Ok(()),
        more => outln!("and {more} more locks"),
    }
}

fn print_group(group: &LockStatus) -> Result<(), Failure> {
    let names = |nodes: &[NodeId]| Vec::from_iter(nodes.iter().map(NodeId::as_str)).join(", ");
    let voter = |node: &NodeId| match node {
        _ if group.leader.as_ref() == Some(node) => format!("{node} (leader)"),
        _ if group.unreachable.contains(node) => format!("{node} (unreachable)"),
        _ => node.to_string(),
    };
    outln!("voters: {}", Vec::from_iter(group.voters.iter().map(voter)).join(", "))?;
    if let Some(next) = &group.next_voters {
        outln!("changing to: {}", names(next))?;
    }
    outln!("generation {}, after {} incomplete recoveries", group.generation, group.incomplete_recoveries)?;
    if group.leaderless_ms > 0 {
        outln!("no leader for {} s", group.leaderless_ms / 1_000)?;
    }
    if group.quarantine_ms > 0 {
        outln!("the Rust API grants no locks for another {} s", group.quarantine_ms.div_ceil(1_000))?;
    }
    for (prefix, left_ms) in &group.quarantined {
        outln!("the strong prefix {prefix:?} is in quarantine for another {} s", left_ms.div_ceil(1_000))?;
    }
    let Some(LockTable { holders, waiters, keys, keys_without_expiry, bytes, .. }) = group.table else {
        return Ok(());
    };
    outln!("holders {holders}, waiters {waiters}, registers and strong keys {keys}, bytes {bytes}")?;
    match keys_without_expiry {
        0 => Ok(()),
        count => {
            outln!("strong keys without an expiry: {count}; they are not safe as locks if most nodes restart")
        }
    }
}

fn print_lock(lock: &LockInfo) -> Result<(), Failure> {
    for ClaimInfo { node, is_shared, fence, remaining_ms, .. } in lock.holders.iter().chain(&lock.waiters) {
        let state = match (fence.is_some(), lock.is_election, is_shared) {
            (true, true, _) => "leads",
            (true, false, true) => "reads",
            (true, false, false) => "holds",
            (false, _, true) => "waits to read",
            (false, _, false) => "waits",
        };
        let fence = fence.map_or_default(|fence| fence.to_string());
        outln!("{:<30} {state:<14} {node:<20} {fence:<17} {:.1} s", lock.name, *remaining_ms as f64 / 1e3)?;
    }
    match lock.waiting.saturating_sub(lock.waiters.len() as u64) {
        0 => Ok(()),
        more => outln!("{:<30} and {more} more waiters", lock.name),
    }
}
