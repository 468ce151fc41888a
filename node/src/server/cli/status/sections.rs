//! The parts that the summary and the full report have in common.

use rumour::Status;
use rumour::admin::Overview;
use rumour::source::SourceStatus;
use rumour::status::CollectionStatus;

use super::describe_snapshot;
use crate::cli::Failure;
use crate::cli::advice::AdminFlags;
use crate::cli::output::{outln, time_text};

pub(super) fn uptime_and_version(status: &Status) -> String {
    let seconds = status.uptime_s as u64;
    format!("up {}:{:02}:{:02}, version {}", seconds / 3600, seconds / 60 % 60, seconds % 60, status.version)
}

pub(super) fn print_warnings(
    status: &Status,
    overview: Option<&Overview>,
    flags: &AdminFlags,
) -> Result<(), Failure> {
    for warning in overview.map_or(&status.warnings, |overview| &overview.warnings) {
        outln!(
            "warning: {}. {}",
            warning.cause.replace(char::is_control, " "),
            flags.add_to(&warning.action)
        )?;
    }
    Ok(())
}

pub(super) fn print_configuration(status: &Status) -> Result<(), Failure> {
    let Some(known) = &status.configuration else {
        return outln!("configuration: this node has not joined a cluster");
    };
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
    )
}

pub(super) fn print_sources(status: &Status) -> Result<(), Failure> {
    for (namespace, SourceStatus { queued, oldest_ms, written, rejected, error, .. }) in &status.sources {
        let error = error.as_ref().map_or_default(|error| format!("; {}", error.escape_debug()));
        outln!(
            "source of {namespace}: {queued} queued, the oldest for {oldest_ms} ms, {written} written, {rejected} rejected{error}"
        )?;
    }
    Ok(())
}

pub(super) fn print_tombstone_wait(status: &Status) -> Result<(), Failure> {
    let CollectionStatus { waiting_for, kept, .. } = &status.collection;
    if status.tombstones > 0 && !waiting_for.is_empty() {
        let members = Vec::from_iter(waiting_for.iter().map(ToString::to_string)).join(", ");
        outln!("tombstone removal waits for {members}; {kept} are kept until they return")?;
    }
    Ok(())
}

pub(super) fn print_snapshots(status: &Status, flags: &AdminFlags) -> Result<(), Failure> {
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
    Ok(())
}

pub(super) fn print_certificate(status: &Status) -> Result<(), Failure> {
    if let Some(certificate) = &status.certificate {
        outln!("certificate: expires at {}", time_text(certificate.expires_ms))?;
    }
    Ok(())
}

pub(super) fn print_links(status: &Status) -> Result<(), Failure> {
    for (peer, link) in status.members.iter().filter_map(|member| Some((&member.node, member.link?))) {
        let round_trip_ms = link.round_trip_us as f64 / 1e3;
        let loss = 100.0 * link.lost_packets as f64 / link.sent_packets.max(1) as f64;
        outln!("link to {peer}: round trip {round_trip_ms:.1} ms, loss {loss:.1} %, lag {} ms", link.lag_ms)?;
    }
    Ok(())
}

pub(super) fn print_seeds(status: &Status) -> Result<(), Failure> {
    for seed in status.seeds.iter().filter(|seed| !seed.reached) {
        match &seed.error {
            Some(error) => {
                outln!("seed {} is unreachable after {} attempts: {error}", seed.seed, seed.failures)?;
            }
            None => outln!("seed {} has not answered yet", seed.seed)?,
        }
    }
    Ok(())
}

pub(super) fn print_maintenance(status: &Status) -> Result<(), Failure> {
    for (member, until_ms) in
        status.members.iter().filter_map(|member| Some((&member.node, member.maintenance_until_ms?)))
    {
        outln!("{member} is in maintenance until {}", time_text(until_ms))?;
    }
    Ok(())
}
