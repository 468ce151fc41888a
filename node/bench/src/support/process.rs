//! Process statistics from `/proc`, and the versions of programs.

use std::ffi::OsStr;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

/// The time unit of `/proc/PID/stat`, which is the same on all supported Linux platforms.
const TICK: Duration = Duration::from_millis(10);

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

/// Returns the bytes that all processes of this network namespace have sent over loopback, including headers.
pub(crate) fn loopback_bytes() -> Result<u64> {
    let devices = std::fs::read_to_string("/proc/net/dev")?;
    let counters = devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    Ok(counters.and_then(|line| line.split_whitespace().next()).context("no loopback device")?.parse()?)
}
