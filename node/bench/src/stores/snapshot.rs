//! Measures `BGSAVE` while a client writes, and a restart from the snapshot.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hdrhistogram::Histogram;

use super::{LIMIT, Row, fill, random, set};
use crate::shared::process::resident_bytes;
use crate::support::{Client, Server, interrupt};

const PAUSE: Duration = Duration::from_micros(200);
/// Number of writes between two checks of the snapshot's progress.
const WRITES_AT_ONCE: u64 = 200;
const MEASURES: [&str; 6] = [
    "a snapshot, s",
    "its files, MB",
    "memory that it takes, MB",
    "p99 of SET before, µs",
    "p99 of SET meanwhile, µs",
    "a start from it, s",
];

pub(crate) fn measure(keys: u64) -> Result<Vec<Row>> {
    let ours = of(Server::rumour(&["--snapshots", "saved"])?, keys)?;
    let theirs = of(Server::plain_redis(), keys)?;
    let row =
        |at: usize| Row { what: MEASURES[at], rumour: ours[at], peer: "redis-server", of_peer: theirs[at] };
    Ok((0..MEASURES.len()).map(row).collect())
}

fn of(mut server: Server, keys: u64) -> Result<[f64; 6]> {
    let mut client = Client::try_connect(server.addr)?;
    fill(&mut client, keys)?;
    let (mut before, mut meanwhile) = (Histogram::new(3)?, Histogram::new(3)?);
    for _ in 0..50 {
        write_some(&mut client, keys, &mut before)?;
    }
    let (resident, began) = (resident_bytes(server.process.id()), Instant::now());
    let mut peak = resident;
    client.ask("BGSAVE")?;
    while info(&mut client, "rdb_bgsave_in_progress")? == 1 {
        ensure!(began.elapsed() < LIMIT, "{} does not finish its snapshot", server.name);
        write_some(&mut client, keys, &mut meanwhile)?;
        peak = peak.max(resident_bytes(server.process.id()));
    }
    let took = began.elapsed();
    // Add the copy-on-write memory of redis-server's child process.
    let memory = peak - resident + info(&mut client, "rdb_last_cow_size")?;
    let (size, ended) = (bytes_in(server.dir.path())?, server.restart());
    let key_count = || Client::try_connect(server.addr)?.key_count();
    interrupt::poll(LIMIT, Duration::from_millis(50), || Ok(key_count().is_ok_and(|held| held == keys)))
        .with_context(|| format!("{} does not load its snapshot", server.name))?;
    let [before, meanwhile] = [before, meanwhile].map(|times| times.value_at_quantile(0.99) as f64);
    Ok([
        took.as_secs_f64(),
        size as f64 / 1e6,
        memory as f64 / 1e6,
        before,
        meanwhile,
        ended.elapsed().as_secs_f64(),
    ])
}

fn write_some(client: &mut Client, keys: u64, times: &mut Histogram<u64>) -> Result<()> {
    for _ in 0..WRITES_AT_ONCE {
        let (command, began) = (set(random(times.len(), 1) % keys), Instant::now());
        client.ask(&command)?;
        times.record(began.elapsed().as_micros() as u64)?;
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

/// Returns a numeric field of `INFO persistence`, or zero if it is absent.
fn info(client: &mut Client, field: &str) -> Result<u64> {
    let text = client.text("INFO persistence")?.unwrap_or_default();
    Ok(text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok()).unwrap_or(0))
}

fn bytes_in(path: &Path) -> Result<u64> {
    if path.is_file() {
        return Ok(path.metadata()?.len());
    }
    path.read_dir()?.map(|entry| bytes_in(&entry?.path())).sum()
}
