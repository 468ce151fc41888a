//! The status at a terminal: one verdict, what to do, and the figures that an operator needs.

use bytesize::ByteSize;
use rumour::Status;
use rumour::admin::{Overview, Verdict};
use rumour::status::MemoryStatus;

use super::{clock_text, describe_primary, sections};
use crate::cli::Failure;
use crate::cli::advice::AdminFlags;
use crate::cli::members::print_problems;
use crate::cli::output::outln;
use crate::cli::top::explained_verdict_lines;

pub(super) fn print(
    status: &Status,
    verdict: &Verdict,
    overview: Option<&Overview>,
    flags: &AdminFlags,
) -> Result<(), Failure> {
    explained_verdict_lines(verdict).try_for_each(|line| outln!("{}", flags.add_to(&line)))?;
    sections::print_warnings(status, overview, flags)?;

    outln!("\n{} in cluster {}, {}", status.node, status.cluster, sections::uptime_and_version(status))?;
    sections::print_configuration(status)?;
    print_storage(status)?;
    if let Some(routing) = &status.routing {
        outln!("{}", describe_primary(routing))?;
    }
    if let Some(fault) = &status.clock.fault {
        outln!("clock: {fault}")?;
    }
    sections::print_sources(status)?;
    sections::print_tombstone_wait(status)?;
    sections::print_snapshots(status, flags)?;
    sections::print_certificate(status)?;
    sections::print_seeds(status)?;

    // A node that has found no other node would list only itself, as if it were a cluster.
    if status.configuration.is_some() || status.members.len() > 1 {
        print_member_table(status)?;
        overview.map_or(Ok(()), print_problems)?;
        sections::print_maintenance(status)?;
        sections::print_links(status)?;
    }
    outln!("\nAdd --verbose for the internal counters.")
}

fn print_storage(status: &Status) -> Result<(), Failure> {
    let size = |bytes: u64| ByteSize(bytes).display().si().to_string();
    let MemoryStatus { used_bytes, max_bytes, policy, evicted, .. } = &status.memory;
    let used = size(*used_bytes);
    outln!("keys {}, conflicts {}", status.keys, status.conflicts)?;
    if *max_bytes == 0 {
        outln!("memory: {used}, no limit")
    } else {
        outln!("memory: {used} of {} ({policy}), {evicted} keys evicted", size(*max_bytes))
    }
}

fn print_member_table(status: &Status) -> Result<(), Failure> {
    outln!("\n{:<20} {:<22} {:<8} {:<6} {:<8} clock", "node", "address", "state", "slots", "queued")?;
    for member in &status.members {
        let state = super::state_text(member.state);
        outln!(
            "{:<20} {:<22} {state:<8} {:<6} {:<8} {}",
            member.node.as_str(),
            member.addr,
            member.slots,
            member.queued,
            clock_text(member)
        )?;
    }
    Ok(())
}
