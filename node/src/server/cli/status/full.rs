//! The full report, for a pipe or `--verbose`. Scripts parse it, so its lines keep their form and order.

use rumour::Status;
use rumour::admin::{Overview, Verdict};
use rumour::status::{
    CollectionStatus, MemoryStatus, ReplicationStatus, RoutingStatus, SlotsStatus, SyncStatus,
};

use super::{describe_primary, print_members, sections};
use crate::cli::Failure;
use crate::cli::advice::AdminFlags;
use crate::cli::members::print_problems;
use crate::cli::output::outln;
use crate::cli::top::verdict_lines;

pub(super) fn print(
    status: &Status,
    verdict: &Verdict,
    overview: Option<&Overview>,
    flags: &AdminFlags,
) -> Result<(), Failure> {
    outln!(
        "{} in cluster {}: {}, {}",
        status.node,
        status.cluster,
        verdict.health,
        sections::uptime_and_version(status)
    )?;
    verdict_lines(verdict).try_for_each(|line| outln!("{}", flags.add_to(&line)))?;
    sections::print_configuration(status)?;
    print_storage(status)?;
    sections::print_sources(status)?;
    print_counters(status)?;
    sections::print_tombstone_wait(status)?;
    match (&status.clock.fault, status.clock.off_ms) {
        (Some(fault), _) => outln!("clock: {fault}")?,
        (None, Some(off_ms)) => {
            outln!("clock: {off_ms:+} ms off the median of {} peers", status.clock.peers)?;
        }
        (None, None) => outln!("clock: not compared with any peer")?,
    }
    sections::print_snapshots(status, flags)?;
    sections::print_certificate(status)?;
    outln!("")?;
    print_members(&status.members)?;
    sections::print_links(status)?;
    overview.map_or(Ok(()), print_problems)?;
    sections::print_seeds(status)?;
    let refused: Vec<String> = status
        .refused
        .iter()
        .filter(|(_, count)| **count > 0)
        .map(|(reason, count)| format!("{reason} {count}"))
        .collect();
    if !refused.is_empty() {
        outln!("refused: {}", refused.join(", "))?;
    }
    sections::print_maintenance(status)?;
    sections::print_warnings(status, overview, flags)
}

fn print_storage(status: &Status) -> Result<(), Failure> {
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
    Ok(())
}

fn print_counters(status: &Status) -> Result<(), Failure> {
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
    let CollectionStatus { collected, forced, collected_again, gone, .. } = &status.collection;
    outln!(
        "tombstones: {collected} collected, {forced} forced out, {collected_again} came again, {gone} gone by a peer's word"
    )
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
