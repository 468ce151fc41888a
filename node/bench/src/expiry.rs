//! Measures whether a million keys that expire within one second delay commands.
//!
//! A client alternates `PING` and `GET` at a constant rate before, during and after the expiry. Latency is
//! measured from a request's scheduled time, so it includes waiting behind a slow request. It also includes
//! late wake-ups of the client, for which the first phase is the baseline.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::support::table::{Output, with_latencies};
use crate::support::threads::alongside;
use crate::support::{Client, Reply, Server, VALUE, cores, pace};
use anyhow::{Result, ensure};
use hdrhistogram::Histogram;
use serde_json::{Value, json};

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

/// Number of keys that never expire. The client reads these.
const KEPT: u64 = 1_000;
/// The acceptable latency of a command.
const LIMIT_US: u64 = 5_000;

fn unix_ms() -> Result<u64> {
    Ok(u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?)
}

/// Sends requests at a constant rate until `until_ms`.
fn ask(client: &mut Client, name: &str, rate: u64, until_ms: u64) -> Result<Value> {
    let (mut latency_us, started) = (Histogram::<u64>::new(3)?, Instant::now());
    for turn in 0..until_ms.saturating_sub(unix_ms()?) * rate / 1_000 {
        let due = pace(started, turn, rate);
        if turn.is_multiple_of(2) {
            client.ask("PING")?;
        } else {
            ensure!(client.ask(&format!("GET kept:{}", turn % KEPT))? == Reply::bulk(VALUE), "a key is lost");
        }
        latency_us += u64::try_from(due.elapsed().as_micros())?;
    }
    let row = json!({
        "part": name,
        "requests": latency_us.len(),
        "p9999_us": latency_us.value_at_quantile(0.9999),
        "over_5_ms": latency_us.len() - latency_us.count_between(0, LIMIT_US),
    });
    Ok(with_latencies(row, &latency_us, "us"))
}

/// Waits until only the non-expiring keys remain, and returns that time in Unix milliseconds.
fn gone_at_ms(addr: SocketAddr, from_ms: u64) -> Result<u64> {
    thread::sleep(Duration::from_millis(from_ms.saturating_sub(unix_ms()?)));
    let mut client = Client::try_connect(addr)?;
    while client.key_count()? != KEPT {
        thread::sleep(Duration::from_millis(250));
    }
    unix_ms()
}

fn measure(server: &Server, args: &Args) -> Result<Value> {
    let (addr, mut client) = (server.addr, Client::try_connect(server.addr)?);
    client.ask_all((0..KEPT).map(|key| format!("SET kept:{key} {VALUE}")))?;
    let part_ms = args.seconds * 1000;
    // Loading a million keys takes a few seconds, and they must not expire before the first phase ends.
    let first_end_ms = unix_ms()? + args.keys / 50 + part_ms + 2_000;
    client.ask_all(
        (0..args.keys).map(|key| format!("SET {key:016} {VALUE} PXAT {}", first_end_ms + key % 1000)),
    )?;
    thread::sleep(Duration::from_millis((first_end_ms - part_ms - 1_000).saturating_sub(unix_ms()?)));
    let mut part = |name, number| ask(&mut client, name, args.rate, first_end_ms - 1_000 + number * part_ms);
    let (before, all_due_ms) = (part("before", 0)?, first_end_ms + 1_000);
    let (gone_at_ms, during) = alongside(|_| gone_at_ms(addr, all_due_ms), || part("while keys expire", 1))?;
    let parts = [before, during, part("after", 2)?];
    Ok(json!({"server": server.name, "gone_after_ms": gone_at_ms.saturating_sub(all_due_ms), "parts": parts}))
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let mut servers = vec![measure(&Server::rumour(&[])?, args)?];
    if !args.alone {
        servers.push(measure(&Server::plain_redis(), args)?);
    }
    let report = json!({"cores": cores(), "keys": args.keys, "rate": args.rate, "servers": servers});
    args.output.print(&report, "part requests p50_us p99_us p999_us p9999_us max_us over_5_ms");
    Ok(())
}
