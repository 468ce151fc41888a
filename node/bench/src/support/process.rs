//! Process statistics from `/proc`, and the versions of programs.

use std::ffi::OsStr;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

/// The time unit of `/proc/PID/stat`, which is the same on all supported Linux platforms.
pub(super) const TICK: Duration = Duration::from_millis(10);

/// Returns the user and system CPU time of a process.
pub(crate) fn processor_time(id: u32) -> Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{id}/stat"))?;
    // The second field is the process name in parentheses, which may contain any character.
    let (_, fields) = stat.rsplit_once(')').context("no name")?;
    let ticks = fields.split_whitespace().skip(11).take(2).map(str::parse::<u32>);
    Ok(TICK * ticks.sum::<Result<u32, _>>()?)
}

/// Returns the version that `program --version` prints, or `None` if the program is not installed.
pub(crate) fn version(program: impl AsRef<OsStr>) -> Option<String> {
    let output = Command::new(program).arg("--version").output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut words = text.split_whitespace().map(|word| word.trim_start_matches("v="));
    Some(words.find(|word| word.starts_with(|first: char| first.is_ascii_digit()))?.to_owned())
}

/// Returns the version of one of Valkey's programs. Fails if it is missing or too old.
pub(crate) fn recent_valkey(program: &str) -> Result<String> {
    let is_recent =
        |version: &String| version.split('.').next().and_then(|major| major.parse().ok()) >= Some(9);
    version(program)
        .filter(is_recent)
        .context("install Valkey 9 or later, or micromamba so that bench/run can install it")
}

/// Returns the bytes of the headers of all TCP segments that this network namespace has sent.
pub(crate) fn tcp_header_bytes() -> Result<u64> {
    /// IPv4, and TCP with timestamps.
    const HEADER_BYTES: u64 = 52;
    let counters = std::fs::read_to_string("/proc/net/snmp")?;
    let mut lines = counters.lines().filter(|line| line.starts_with("Tcp:"));
    let names = lines.next().unwrap_or_default().split(' ');
    let values = lines.next().unwrap_or_default().split(' ');
    let (_, segments) = names.zip(values).find(|(name, _)| *name == "OutSegs").context("no TCP counters")?;
    Ok(segments.parse::<u64>()? * HEADER_BYTES)
}

/// Returns the bytes that all processes of this network namespace have sent over loopback, including headers.
pub(crate) fn loopback_bytes() -> Result<u64> {
    let devices = std::fs::read_to_string("/proc/net/dev")?;
    let counters = devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    Ok(counters.and_then(|line| line.split_whitespace().next()).context("no loopback device")?.parse()?)
}
