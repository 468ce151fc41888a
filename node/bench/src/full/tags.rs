//! The cost of tag invalidations in a large cluster without a memory limit. Valkey has no tags.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Result;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::load::{self, Replay, key};
use super::servers::{NODES, Setup};
use crate::support::peers::Fleet;
use crate::support::report::{Goal, Pair, Row};
use crate::support::threads::alongside;
use crate::support::{Client, interrupt};

const KEYS_PER_TAG: u64 = 5;
const QUIET_LIMIT: Duration = Duration::from_secs(20);

pub(crate) fn invalidations(setup: &Setup) -> Result<Vec<Row>> {
    let servers = Fleet::Rumour(setup.cluster([None; NODES], &[])?);
    let (addrs, keys) = (servers.addrs(), setup.tagged_keys);
    let writes = (0..keys).map(|id| format!("RUMOUR.SET {} v TAGS 1 tag:{}", key(id), id / KEYS_PER_TAG));
    load::succeeded(load::try_write(addrs[0], NODES - 1, writes)?)?;
    servers.wait_quiet(QUIET_LIMIT)?;

    let (mut tags, mut rows) = ((0..keys / KEYS_PER_TAG).cycle(), Vec::new());
    for rate in [0, 1, 10] {
        let cores = servers.cores_during(|| invalidate(addrs[0], &mut tags, rate, setup.window).map(drop))?;
        let goal = if rate == 0 { Goal::None } else { Goal::AtMost(0.03) };
        let label = format!("cores at {rate} invalidations/s, {keys} keys");
        rows.push(Row::new(label, Pair::rumour_only(cores), 3, goal));
    }

    let mut rng = SmallRng::seed_from_u64(setup.seed);
    let trace: Vec<u64> = (0..keys).map(|_| rng.random_range(0..keys)).collect();
    let reads = |duration| {
        let replay = Replay { duration: Some(duration), ..Replay::new(&addrs, setup.pipeline) };
        replay.run(&trace).map(|tally| tally.reads as f64)
    };
    // Half of the baseline is measured before and half after, which cancels a drift in the machine's speed.
    servers.wait_quiet(QUIET_LIMIT)?;
    let before = reads(setup.window / 2)?;
    let (sent, during) =
        alongside(|_| invalidate(addrs[0], &mut tags, 1_000, setup.window), || reads(setup.window))?;
    servers.wait_quiet(QUIET_LIMIT)?;
    let share = Pair::rumour_only(100.0 * during / (before + reads(setup.window / 2)?));
    let label = format!("throughput at {:.0} invalidations/s, %", sent as f64 / setup.window.as_secs_f64());
    rows.push(Row::new(label, share, 1, Goal::AtLeast(90.0)));
    Ok(rows)
}

/// Invalidates `rate` tags a second for `duration`. Returns how many the node accepted in that time.
fn invalidate(
    addr: SocketAddr,
    tags: &mut impl Iterator<Item = u64>,
    rate: u32,
    duration: Duration,
) -> Result<usize> {
    let (mut client, started, mut sent) = (Client::try_connect(addr)?, Instant::now(), 0);
    while started.elapsed() < duration {
        let due = (f64::from(rate) * started.elapsed().min(duration).as_secs_f64()).ceil() as usize;
        let commands = tags.by_ref().take(due - sent).map(|tag| format!("RUMOUR.INVALIDATE TAG tag:{tag}"));
        sent += load::succeeded(client.exchange(commands)?)?.len();
        interrupt::sleep(Duration::from_millis(1))?;
    }
    Ok(sent)
}
