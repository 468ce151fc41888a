//! Process statistics from `/proc`, and signals.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

/// The time unit of `/proc/PID/stat`, which is the same on all supported Linux platforms.
const TICK: Duration = Duration::from_millis(10);

/// Returns the resident memory of a process in bytes.
pub(crate) fn resident_bytes(id: u32) -> Result<u64> {
    kilobytes(&format!("/proc/{id}/status"), "VmRSS:")
}

/// Returns the bytes of memory that are available without swapping.
pub(crate) fn available_bytes() -> Result<u64> {
    kilobytes("/proc/meminfo", "MemAvailable:")
}

fn kilobytes(path: &str, name: &str) -> Result<u64> {
    let text = std::fs::read_to_string(path)?;
    let line = text.lines().find_map(|line| line.strip_prefix(name)).context(format!("no {name}"))?;
    Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? * 1024)
}

/// Returns the user and system CPU time of a process.
pub(crate) fn processor_time(id: u32) -> Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{id}/stat"))?;
    // The second field is the process name in parentheses, which may contain any character.
    let (_, fields) = stat.rsplit_once(')').context("no name")?;
    let ticks = fields.split_whitespace().skip(11).take(2).map(str::parse::<u32>);
    Ok(TICK * ticks.sum::<Result<u32, _>>()?)
}

/// Sends a signal such as `STOP`. Uses the shell, because `kill(2)` needs unsafe code.
pub(crate) fn signal(id: u32, name: &str) -> Result<()> {
    let status = Command::new("sh").args(["-c", &format!("kill -s {name} {id}")]).status()?;
    ensure!(status.success(), "cannot send SIG{name} to process {id}");
    Ok(())
}

/// Returns the bytes that all processes of this network namespace have sent over loopback, including headers.
pub(crate) fn loopback_bytes() -> Result<u64> {
    let devices = std::fs::read_to_string("/proc/net/dev")?;
    let counters = devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    Ok(counters.and_then(|line| line.split_whitespace().next()).context("no loopback device")?.parse()?)
}
