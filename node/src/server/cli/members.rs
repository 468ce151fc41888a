//! `rumour members` and `rumour slots`: list the cluster's members and the owners of its slots.

use std::collections::BTreeMap;

use rumour::NodeId;
use rumour::admin::Overview;
use rumour::internals::SlotRange;
use rumour::status::MemberStatus;

use super::Failure;
use super::admin_client::AdminClient;
use super::args::QueryArgs;
use super::output::{outln, print_json};

/// The maximum length of a slot list in one line of output.
const LIST_CHARS_LIMIT: usize = 60;

pub(super) fn members(args: &QueryArgs) -> Result<(), Failure> {
    let client = AdminClient::new(&args.door)?;
    let members: Vec<MemberStatus> = client.get("members")?;
    if args.json {
        return print_json(&members);
    }
    outln!(
        "{:<20} {:<22} {:<8} {:<12} {:<6} {:<6} redis",
        "node",
        "address",
        "state",
        "zone",
        "weight",
        "slots"
    )?;
    for member in &members {
        outln!(
            "{:<20} {:<22} {:<8} {:<12} {:<6} {:<6} {}",
            member.node.to_string(),
            member.addr,
            member.state.to_string(),
            if member.zone.is_empty() { "-" } else { &member.zone },
            member.weight.map_or_else(|| "-".to_owned(), |weight| weight.to_string()),
            member.slots,
            member.redis.as_deref().unwrap_or("-")
        )?;
    }
    client.get("overview").map_or(Ok(()), |overview| print_problems(&overview))
}

/// Prints the member problems that `top` shows. They include stopped members that still own slots, which the
/// member tables omit.
pub(super) fn print_problems(overview: &Overview) -> Result<(), Failure> {
    let mut problems =
        overview.members.iter().filter_map(|member| Some((&member.node, member.problem.as_ref()?)));
    problems.try_for_each(|(node, problem)| outln!("{node}: {problem}"))
}

pub(super) fn slots(args: &QueryArgs) -> Result<(), Failure> {
    let ranges: Vec<SlotRange> = AdminClient::new(&args.door)?.get("slots")?;
    if args.json {
        // Print one range per line, because there may be thousands.
        let lines: Result<Vec<String>, _> = ranges.iter().map(serde_json::to_string).collect();
        outln!("[{}]", lines.map_err(Failure::failed)?.join(",\n"))?;
        return Ok(());
    }
    let mut by_owners: BTreeMap<(&[NodeId], &str), (usize, String)> = BTreeMap::new();
    for range in &ranges {
        let here = match (range.held, range.served) {
            (_, true) => "all of it",
            (true, false) => "a part",
            (false, false) => "-",
        };
        let (slots, list) = by_owners.entry((&range.owners, here)).or_default();
        *slots += usize::from(range.last - range.first) + 1;
        *list += &if range.first == range.last {
            format!("{} ", range.first)
        } else {
            format!("{}-{} ", range.first, range.last)
        };
    }
    outln!("{:<6} {:<10} {:<30} which (--json lists all)", "slots", "held here", "owners")?;
    for ((owners, here), (slots, list)) in by_owners {
        let owners: Vec<&str> = owners.iter().map(NodeId::as_str).collect();
        outln!("{slots:<6} {here:<10} {:<30} {}", owners.join(", "), shorten(list.trim_end()))?;
    }
    Ok(())
}

/// Truncates a space-separated list to the items that fit in a line.
fn shorten(list: &str) -> String {
    match list.get(..LIST_CHARS_LIMIT).and_then(|start| start.rsplit_once(' ')) {
        Some((start, _)) => format!("{start} ..."),
        None => list.to_owned(),
    }
}
