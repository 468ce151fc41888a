//! Measures the cost of a healthy full cluster under load, per miss and when idle.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::load::{self, Replay};
use super::servers::Setup;
use crate::support::peers::Fleet;
use crate::support::report::{Goal, Pair, Row};
use crate::support::trace::Pattern;
use crate::support::{Client, interrupt, median, process};

/// Number of reads that are timed individually.
const TIMED_READS: usize = 10_000;
/// A full cluster counts as no busier than an empty one up to this factor, which allows for noise.
const IDLE_TOLERANCE: f64 = 1.25;
/// Time to wait for the first sync session with each peer after the last write, which still counts as load.
const LAST_SYNC: Duration = Duration::from_secs(13);

pub(crate) fn cpu(setup: &Setup) -> Result<Vec<Row>> {
    let (warm_up, counted) = setup.trace(Pattern::Zipf, setup.counted)?;
    let measured = setup.on_both(|servers| {
        let addrs = servers.addrs();
        let replay = Replay::new(&addrs, setup.pipeline);
        replay.run(&warm_up)?;
        servers.drain()?;
        let before = servers.processor_time()?;
        let tally = replay.run(&counted)?;
        servers.drain()?;
        Ok((tally, servers.processor_time()?.saturating_sub(before).as_secs_f64()))
    })?;
    let (tallies, seconds) = (measured.map(|(tally, _)| *tally), measured.map(|(_, seconds)| *seconds));
    let micros = seconds.map(|seconds| seconds * 1e6 / setup.counted as f64);
    let mut rows = vec![
        Row::never(format!("-TRYAGAIN among {} reads", setup.counted), &tallies.map(|tally| tally.try_again)),
        Row::never("other errors", &tallies.map(|tally| tally.errors - tally.try_again)),
        Row::new("hit ratio", tallies.map(load::Tally::hit_ratio), 3, Goal::None),
        Row::new("CPU of all servers, µs a read", micros, 2, Goal::None),
    ];
    rows.extend(seconds.valkey.map(|valkey| {
        Row::new("CPU over Valkey's", seconds.map(|seconds| seconds / valkey), 2, Goal::AtMost(1.0))
    }));
    Ok(rows)
}

pub(crate) fn miss(setup: &Setup) -> Result<Vec<Row>> {
    let (warm_up, timed) = setup.trace(Pattern::Zipf, TIMED_READS)?;
    let medians = setup.on_both(|servers| {
        let addrs = servers.addrs();
        Replay::new(&addrs, setup.pipeline).run(&warm_up)?;
        servers.drain()?;
        // Hits and misses alternate at random, so noise affects both alike.
        let (mut client, mut hits, mut misses) = (Client::try_connect(addrs[0])?, Vec::new(), Vec::new());
        for id in &timed {
            let started = Instant::now();
            let is_hit = client.exchange([load::get(*id)])?[0].is_hit();
            if is_hit { &mut hits } else { &mut misses }.push(started.elapsed().as_secs_f64() * 1e6);
        }
        ensure!(!hits.is_empty() && !misses.is_empty(), "the trace must have both hits and misses");
        Ok((median(hits), median(misses)))
    })?;
    Ok(vec![
        Row::new("median hit, µs", medians.map(|(hit, _)| *hit), 1, Goal::None),
        Row::new("median miss, µs", medians.map(|(_, miss)| *miss), 1, Goal::None),
        Row::new("time of a miss over a hit", medians.map(|(hit, miss)| miss / hit), 2, Goal::AtMost(1.05)),
    ])
}

pub(crate) fn idle(setup: &Setup) -> Result<Vec<Row>> {
    let (warm_up, _) = setup.trace(Pattern::Zipf, 0)?;
    let measured = setup.on_both(|servers| {
        // Rumour syncs every few seconds and needs the longer window.
        let window = if matches!(servers, Fleet::Rumour(_)) { 2 * setup.window } else { setup.window / 2 };
        let empty = idle_usage(&servers, window)?;
        Replay::new(&servers.addrs(), setup.pipeline).run(&warm_up)?;
        servers.drain()?;
        if matches!(servers, Fleet::Rumour(_)) {
            interrupt::sleep(LAST_SYNC)?;
        }
        Ok([empty, idle_usage(&servers, window)?])
    })?;
    let mut rows = Vec::new();
    for (at, (unit, decimals)) in [("cores", 3), ("kB/s on loopback", 1)].into_iter().enumerate() {
        let [empty, full]: [Pair<f64>; 2] = [0, 1].map(|state| measured.map(|usage| usage[state][at]));
        let goal = Goal::AtMost(empty.rumour * IDLE_TOLERANCE);
        rows.push(Row::new(format!("empty cluster, {unit}"), empty, decimals, Goal::None));
        rows.push(Row::new(format!("full cluster, {unit}"), full, decimals, goal));
    }
    Ok(rows)
}

/// Returns the CPU usage in cores and the loopback traffic in kB/s.
fn idle_usage(servers: &Fleet, window: Duration) -> Result<[f64; 2]> {
    servers.wait_quiet(window / 2)?;
    let before = process::loopback_bytes()?;
    let cores = servers.cores_during(|| interrupt::sleep(window))?;
    Ok([cores, (process::loopback_bytes()? - before) as f64 / 1e3 / window.as_secs_f64()])
}
