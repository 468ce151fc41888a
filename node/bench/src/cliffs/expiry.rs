//! Lets many keys expire within one second. `bench/run expiry` prints the latencies of this scenario in detail.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::clients::{OBSERVED_KEYS, Observation, observe, send_numbered, write_strings};
use crate::support::cluster::SETTLE_LIMIT;
use crate::support::peers::Fleet;
use crate::support::protocol::Request;
use crate::support::table::{Output, with_latencies};
use crate::support::{Client, Server, cores, interrupt};

/// Latency of commands while many keys expire at once.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Number of keys that expire.
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Requests per second.
    #[arg(long, default_value_t = 2_000)]
    rate: u64,
    /// Duration of each of the three phases in seconds.
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// Skips redis-server.
    #[arg(long)]
    alone: bool,
    #[command(flatten)]
    output: Output,
}

/// The acceptable latency of a command.
const LIMIT_US: u64 = 5_000;
const SECOND: Duration = Duration::from_secs(1);

/// Writes the keys, and waits until `lead` and one more second remain before the first expires. Returns the time by
/// which all are due.
pub(super) fn write_keys(fleet: &Fleet, keys: u64, lead: Duration) -> Result<SystemTime> {
    // The first pass shows how much time the second one needs.
    let started = Instant::now();
    write_strings(fleet, keys)?;
    let ready = SystemTime::now() + 2 * started.elapsed() + SECOND;
    let first_due = ready + lead + SECOND;
    let first_due_ms = u64::try_from(first_due.duration_since(UNIX_EPOCH)?.as_millis())?;
    send_numbered(fleet, keys, |at| {
        Request::new("PEXPIREAT", &(first_due_ms + at * 10 % 1_000).to_string())
    })?;
    let left = ready
        .duration_since(SystemTime::now())
        .context("setting the expiries took too long; try a quieter machine")?;
    interrupt::sleep(left)?;
    Ok(first_due + SECOND)
}

/// Waits until the keys are removed. Returns how long after `all_due` that was.
pub(super) fn await_removal(fleet: &Fleet, all_due: SystemTime) -> Result<Duration> {
    let mut client = Client::try_connect(fleet.addrs()[0])?;
    // Waiting for Valkey's replicas leaves one more key.
    interrupt::poll(SETTLE_LIMIT, SECOND / 4, || Ok(client.key_count()? <= OBSERVED_KEYS + 1))?;
    Ok(all_due.elapsed().unwrap_or_default())
}

fn part(name: &str, seen: &Observation) -> Result<Value> {
    let Observation { latency_us, failures } = seen;
    ensure!(*failures == 0, "{failures} requests have failed");
    let row = json!({
        "part": name,
        "requests": latency_us.len(),
        "p9999_us": latency_us.value_at_quantile(0.9999),
        "over_5_ms": latency_us.len() - latency_us.count_between(0, LIMIT_US),
    });
    Ok(with_latencies(row, latency_us, "us"))
}

fn measure(server: Server, args: &Args) -> Result<Value> {
    let Server { name, addr, .. } = server;
    let fleet = Fleet::Other(vec![server]);
    let phase = Duration::from_secs(args.seconds);
    let all_due = write_keys(&fleet, args.keys, phase)?;

    let (before, ()) = observe(addr, args.rate, || interrupt::sleep(phase))?;
    let (during, lag) = observe(addr, args.rate, || {
        let started = Instant::now();
        let lag = await_removal(&fleet, all_due)?;
        interrupt::sleep(phase.saturating_sub(started.elapsed()))?;
        Ok(lag)
    })?;
    let (after, ()) = observe(addr, args.rate, || interrupt::sleep(phase))?;

    let parts = [part("before", &before)?, part("while keys expire", &during)?, part("after", &after)?];
    Ok(json!({"server": name, "gone_after_ms": lag.as_millis(), "parts": parts}))
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let mut servers = vec![measure(Server::rumour(&[])?, args)?];
    if !args.alone {
        servers.push(measure(Server::plain_redis(), args)?);
    }
    let report = json!({"cores": cores(), "keys": args.keys, "rate": args.rate, "servers": servers});
    args.output.print(&report, "part requests p50_us p99_us p999_us p9999_us max_us over_5_ms");
    Ok(())
}
