//! Measures reads from an in-process node whose data is fifty times its memory. The data is in the page
//! cache, so the device is not measured.

use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use rumour::disk::{DiskFolder, DiskSettings, DiskStorage};

use super::{Row, key, random, value};
use crate::shared::embedded::single;
use crate::support::median;

const MEMORY_BYTES: u64 = 20_000_000;
const DISK_BYTES: u64 = 60 * MEMORY_BYTES;
const VALUE_BYTES: usize = 4096;
const KEYS: u64 = 50 * MEMORY_BYTES / VALUE_BYTES as u64;
const HOT_KEYS: u64 = 500;
const READS: u64 = 50_000;

pub(crate) fn measure() -> Result<Vec<Row>> {
    let dir = tempfile::tempdir()?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let (cold, hot) = of_node(Some(&dir.path().join("node"))).await?;
        Ok(vec![
            Row {
                what: "a read from disk, µs",
                rumour: cold,
                peer: "its storage alone",
                of_peer: of_storage(dir.path()).await?,
            },
            Row {
                what: "a hot key between those, µs",
                rumour: hot,
                peer: "all in memory",
                of_peer: of_node(None).await?.1,
            },
        ])
    })
}

/// Returns the median read latency in microseconds of random keys and of hot keys. The two kinds of read are
/// interleaved.
async fn of_node(disk: Option<&Path>) -> Result<(f64, f64)> {
    let node = disk
        .into_iter()
        .fold(single(), |node, dir| node.max_memory(MEMORY_BYTES).disk(DiskSettings::new(dir, DISK_BYTES)));
    let node = node.start().await?;
    let cache = node.cache();
    for number in 0..KEYS {
        cache.set(key(number), value(number, VALUE_BYTES)).await?;
    }
    let (mut cold, mut hot) = (Vec::new(), Vec::new());
    for read in 0..10 * READS {
        let (keys, times) = if read % 10 == 0 { (KEYS, &mut cold) } else { (HOT_KEYS, &mut hot) };
        let (key, began) = (key(random(read, 2) % keys), Instant::now());
        ensure!(cache.get(key).await?.is_some(), "a key is lost: {:?}", node.status().disk);
        times.push(began.elapsed().as_secs_f64() * 1e6);
    }
    Ok((median(cold), median(hot)))
}

async fn of_storage(dir: &Path) -> Result<f64> {
    let storage = DiskFolder::open(&dir.join("storage"), DISK_BYTES).await?;
    for numbers in (0..KEYS).collect::<Vec<_>>().chunks(200) {
        storage
            .write(
                numbers
                    .iter()
                    .map(|number| (random(*number, 3), value(*number, VALUE_BYTES).into()))
                    .collect(),
            )
            .await?;
    }
    let mut times = Vec::new();
    for read in 0..READS {
        let began = Instant::now();
        ensure!(storage.read(random(random(read, 2) % KEYS, 3), true).await?.is_some(), "a record is lost");
        times.push(began.elapsed().as_secs_f64() * 1e6);
    }
    Ok(median(times))
}
