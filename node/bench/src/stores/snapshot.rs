//! Measures `BGSAVE` while a client writes, and a restart from the snapshot.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use hdrhistogram::Histogram;

use crate::support::{Client, Server};
use crate::{LIMIT, Row, fill, key, random, value};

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
    let theirs = of(Server::redis()?, keys)?;
    let row =
        |at: usize| Row { what: MEASURES[at], rumour: ours[at], peer: "redis-server", of_peer: theirs[at] };
    Ok((0..MEASURES.len()).map(row).collect())
}

fn of(mut server: Server, keys: u64) -> Result<[f64; 6]> {
    let mut client = server.client()?;
    fill(&mut client, keys, 100)?;
    let (mut before, mut meanwhile) = (Histogram::new(3)?, Histogram::new(3)?);
    for _ in 0..50 {
        write_some(&mut client, keys, &mut before)?;
    }
    let (resident, began) = (server.resident_bytes()?, Instant::now());
    let mut peak = resident;
    ensure!(client.call(&[b"BGSAVE"])?.starts_with('+'), "{} takes no snapshot", server.name);
    while info(&mut client, "rdb_bgsave_in_progress")? == 1 {
        ensure!(began.elapsed() < LIMIT, "{} does not finish its snapshot", server.name);
        write_some(&mut client, keys, &mut meanwhile)?;
        peak = peak.max(server.resident_bytes()?);
    }
    let took = began.elapsed();
    // Add the copy-on-write memory of redis-server's child process.
    let memory = peak - resident + info(&mut client, "rdb_last_cow_size")?;
    let (size, began) = (server.dir().map_or(Ok(0), bytes_in)?, Instant::now());
    let ended = server.restart()?;
    while !server
        .client()
        .and_then(|mut client| client.call(&[b"DBSIZE"]))
        .is_ok_and(|held| held == format!(":{keys}"))
    {
        ensure!(began.elapsed() < LIMIT, "{} does not load its snapshot", server.name);
        std::thread::sleep(Duration::from_millis(50));
    }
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
        let number = random(times.len(), 1) % keys;
        let (key, value, began) = (key(number), value(number, 100), Instant::now());
        client.call(&[b"SET", &key, &value])?;
        times.record(began.elapsed().as_micros() as u64)?;
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

/// Returns a numeric field of `INFO persistence`, or zero if it is absent.
fn info(client: &mut Client, field: &str) -> Result<u64> {
    let text = String::from_utf8(client.text(&[b"INFO", b"persistence"])?.unwrap_or_default())?;
    Ok(text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok()).unwrap_or(0))
}

fn bytes_in(path: &Path) -> Result<u64> {
    if path.is_file() {
        return Ok(path.metadata()?.len());
    }
    path.read_dir()?.map(|entry| bytes_in(&entry?.path())).sum()
}
