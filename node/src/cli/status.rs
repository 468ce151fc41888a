//! `rumour status` and `rumour health`: query a node's admin port and print the response.

use bytesize::ByteSize;
use rumour::Status;
use rumour::admin::{Overview, Verdict};
use rumour::snapshot::SnapshotInfo;
use rumour::source::SourceStatus;
use rumour::status::{
    CollectionStatus, MemberStatus, MemoryStatus, ReplicationStatus, RoutingStatus, SlotsStatus, SyncStatus,
};
use serde::{Deserialize, Serialize};

use super::Failure;
use super::admin_client::AdminClient;
use super::advice::AdminFlags;
use super::args::{AdminArgs, QueryArgs};
use super::members::print_problems;
use super::output::{outln, print_json, time_text};
use super::top::verdict_lines;

#[derive(Serialize, Deserialize)]
struct Report {
    #[serde(flatten)]
    status: Status,
    verdict: Option<Verdict>,
}

pub(super) fn status(args: &QueryArgs) -> Result<(), Failure> {
    let client = AdminClient::new(&args.door)?;
    let mut report: Report = client.get("status")?;
    // Ignore errors: a node refuses the overview under an unlisted host name, and the status is still worth
    // printing.
    let is_needed = !args.json || report.verdict.is_none();
    let overview: Option<Overview> = is_needed.then(|| client.get("overview").ok()).flatten();
    // Nodes of version 0.2.0 report the verdict only in the overview.
    report.verdict = report.verdict.or_else(|| Some(overview.as_ref()?.verdict.clone()));
    if args.json {
        print_json(&report)
    } else {
        print(&report, overview.as_ref(), &AdminFlags::new(&args.door))
    }
}

pub(super) fn health(door: &AdminArgs, ready: bool) -> Result<(), Failure> {
    let client = AdminClient::for_health(door)?;
    match client.text(if ready { "readyz" } else { "healthz" })?.as_str() {
        "ok\n" => outln!("ok"),
        _ => Err(Failure::failed(format!("{} does not answer like a rumour node", client.address()))),
    }
}

pub(super) fn describe_snapshot(snapshot: &SnapshotInfo) -> String {
    let SnapshotInfo { number, keys, took_ms, .. } = snapshot;
    let at = time_text(snapshot.began_ms);
    let size = ByteSize(snapshot.bytes).display().si();
    format!("snapshot {number} of {at}: {keys} keys, {size}, taken in {took_ms} ms")
}

fn print(
    Report { status, verdict }: &Report,
    overview: Option<&Overview>,
    flags: &AdminFlags,
) -> Result<(), Failure> {
    let seconds = status.uptime_s as u64;
    outln!(
        "{} in cluster {}: {}, up {}:{:02}:{:02}, version {}",
        status.node,
        status.cluster,
        verdict.as_ref().map_or_else(|| "health unknown".to_owned(), |verdict| verdict.health.to_string()),
        seconds / 3600,
        seconds / 60 % 60,
        seconds % 60,
        status.version
    )?;
    verdict.iter().flat_map(verdict_lines).try_for_each(|line| outln!("{}", flags.add_to(&line)))?;
    match &status.configuration {
        Some(known) => {
            let recovered = match known.generation {
                0 => String::new(),
                generation => format!(", recovered {generation} times"),
            };
            let member = match (known.is_member, known.caught_up) {
                (true, true) => "",
                (true, false) => "; this node is catching up",
                (false, _) if status.owns_nothing() => "; this node owns nothing",
                (false, _) => "; this node is not admitted yet",
            };
            outln!(
                "configuration {} with {} members, replicas {}{recovered}{member}",
                known.number,
                known.members.len(),
                known.replicas
            )?;
        }
        None => outln!("configuration: this node has not joined a cluster")?,
    }
    let SlotsStatus { owned, held, served, moving, strays, fetched, .. } = &status.slots;
    let moving = if *moving { ", moving" } else { "" };
    outln!(
        "slots: {owned} owned, {held} held, {served} served{moving}; {strays} strays, {fetched} keys fetched"
    )?;
    outln!("keys {}, tombstones {}, conflicts {}", status.keys, status.tombstones, status.conflicts)?;
    let MemoryStatus { used_bytes, max_bytes, policy, evicted, stubs, .. } = &status.memory;
    let limit = if *max_bytes == 0 { "no limit".to_owned() } else { format!("{max_bytes} at most") };
    outln!("memory {used_bytes} bytes, {limit} ({policy}), {evicted} evicted, {stubs} stubs")?;
    if let Some(disk) = &status.disk {
        outln!(
            "disk: {} hits, {} misses, {} dropped, {} errors",
            disk.hits,
            disk.misses,
            disk.dropped,
            disk.errors
        )?;
    }
    for (namespace, SourceStatus { queued, oldest_ms, written, rejected, error, .. }) in &status.sources {
        let error = error.as_ref().map(|error| format!("; {}", error.escape_debug())).unwrap_or_default();
        outln!(
            "source of {namespace}: {queued} queued, the oldest for {oldest_ms} ms, {written} written, {rejected} rejected{error}"
        )?;
    }
    let ReplicationStatus { queued, sent, applied, overflowed, refused, lag_ms, .. } = &status.replication;
    outln!(
        "replication: {queued} queued, {sent} sent, {applied} applied, {overflowed} overflowed, {refused} refused, {lag_ms} ms behind"
    )?;
    let ReplicationStatus { read_repairs, no_quorum, unconfirmed, .. } = &status.replication;
    outln!(
        "quorums: {read_repairs} reads repaired, {no_quorum} not reached, {unconfirmed} writes unconfirmed"
    )?;
    status.routing.iter().try_for_each(print_routing)?;
    let SyncStatus { sessions, failed, entries_received, entries_sent, last_s, .. } = &status.sync;
    let last = last_s.map_or_else(|| "never".to_owned(), |last| format!("{last:.1} s ago"));
    outln!(
        "sync: {sessions} sessions, {failed} failed, {entries_received} entries received, {entries_sent} sent, last {last}"
    )?;
    let CollectionStatus { collected, forced, collected_again, gone, waiting_for, kept, .. } =
        &status.collection;
    outln!(
        "tombstones: {collected} collected, {forced} forced out, {collected_again} came again, {gone} gone by a peer's word"
    )?;
    if status.tombstones > 0 && !waiting_for.is_empty() {
        let members = Vec::from_iter(waiting_for.iter().map(ToString::to_string)).join(", ");
        outln!("tombstone removal waits for {members}; {kept} are kept until they return")?;
    }
    match (&status.clock.fault, status.clock.off_ms) {
        (Some(fault), _) => outln!("clock: {fault}")?,
        (None, Some(off_ms)) => {
            outln!("clock: {off_ms:+} ms off the median of {} peers", status.clock.peers)?;
        }
        (None, None) => outln!("clock: not compared with any peer")?,
    }
    if let Some(snapshots) = &status.snapshots {
        outln!(
            "snapshots in {}: {}",
            snapshots.location,
            snapshots.latest.as_ref().map_or_else(|| "none known".to_owned(), describe_snapshot)
        )?;
        let progress = snapshots.progress.map(|progress| progress.to_string());
        let error = snapshots.error.clone().filter(|_| snapshots.error != snapshots.location_error);
        for news in
            [&progress, &snapshots.waiting, &error, &snapshots.location_error, &snapshots.possible_loss]
                .into_iter()
                .flatten()
        {
            outln!("  {}", flags.add_to(news))?;
        }
    }
    if let Some(certificate) = &status.certificate {
        outln!("certificate: expires at {}", time_text(certificate.expires_ms))?;
    }
    outln!("")?;
    print_members(&status.members)?;
    for (peer, link) in status.members.iter().filter_map(|member| Some((&member.node, member.link?))) {
        let round_trip_ms = link.round_trip_us as f64 / 1e3;
        let loss = 100.0 * link.lost_packets as f64 / link.sent_packets.max(1) as f64;
        outln!("link to {peer}: round trip {round_trip_ms:.1} ms, loss {loss:.1} %, lag {} ms", link.lag_ms)?;
    }
    overview.map_or(Ok(()), print_problems)?;
    for seed in status.seeds.iter().filter(|seed| !seed.reached) {
        match &seed.error {
            Some(error) => {
                outln!("seed {} is unreachable after {} attempts: {error}", seed.seed, seed.failures)?;
            }
            None => outln!("seed {} has not answered yet", seed.seed)?,
        }
    }
    let refused: Vec<String> = status
        .refused
        .iter()
        .filter(|(_, count)| **count > 0)
        .map(|(reason, count)| format!("{reason} {count}"))
        .collect();
    if !refused.is_empty() {
        outln!("refused: {}", refused.join(", "))?;
    }
    for (member, until_ms) in
        status.members.iter().filter_map(|member| Some((&member.node, member.maintenance_until_ms?)))
    {
        outln!("{member} is in maintenance until {}", time_text(until_ms))?;
    }
    for warning in overview.map_or(&status.warnings, |overview| &overview.warnings) {
        outln!(
            "warning: {}. {}",
            warning.cause.replace(char::is_control, " "),
            flags.add_to(&warning.action)
        )?;
    }
    Ok(())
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

fn print_routing(routing: &RoutingStatus) -> Result<(), Failure> {
    outln!(
        "{}; {} forwarded, {} unanswered, {} spanned primaries, {} peers lag",
        describe_primary(routing),
        routing.forwarded,
        routing.unanswered,
        routing.spanning,
        routing.lagging.len()
    )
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
