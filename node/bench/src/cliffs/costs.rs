//! Measures the time and memory that many clients, a crowded slot or a long history cost.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::Figure;
use super::clients::send_repeated;
use crate::shared::resp::encode;
use crate::support::cluster::SETTLE_LIMIT;
use crate::support::cpu::CpuReading;
use crate::support::peers::Fleet;
use crate::support::protocol::Request;
use crate::support::report::Goal;
use crate::support::{Client, VALUE, interrupt};

/// A queue counts as having kept its size up to this factor, which allows for the allocator's slack.
pub(crate) const GROWTH_GOAL: Goal = Goal::AtMost(1.1);

pub(super) fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Returns the CPU time of all servers during `work`, and its result.
pub(super) fn cpu_ms<T>(fleet: &Fleet, work: impl FnOnce() -> Result<T>) -> Result<(Figure, T)> {
    let before = CpuReading::take(fleet)?;
    let result = work()?;
    let spent = CpuReading::take(fleet)?.since(&before);
    Ok((Figure::new("CPU, ms", milliseconds(spent), Goal::None), result))
}

fn added_megabytes(fleet: &Fleet, earlier_bytes: u64) -> f64 {
    fleet.resident_bytes().saturating_sub(earlier_bytes) as f64 / 1e6
}

fn connect(fleet: &Fleet, count: u64) -> Result<Vec<Client>> {
    let connect = |_| {
        interrupt::check()?;
        let mut client = Client::try_connect(fleet.addrs()[0])?;
        client.ask("GET absent")?;
        Ok(client)
    };
    (0..count).map(connect).collect()
}

pub(super) fn workers(fleet: &Fleet, count: u64) -> Result<Vec<Figure>> {
    let mut workers = connect(fleet, count)?;
    for worker in &mut workers {
        worker.send(&encode(&["BRPOP", "jobs", "0"]));
    }
    let mut producer = Client::try_connect(fleet.addrs()[0])?;
    let all_wait = || Ok(producer.info("clients", "blocked_clients")? >= count);
    interrupt::poll(SETTLE_LIMIT, Duration::from_millis(50), all_wait)?;

    let (cpu, took) = cpu_ms(fleet, || {
        let started = Instant::now();
        producer.ask_all((0..count).map(|job| format!("LPUSH jobs {job}")))?;
        for worker in &mut workers {
            interrupt::check()?;
            ensure!(worker.reply().checked()?.count() == Some(2), "a worker has no job");
        }
        Ok(started.elapsed())
    })?;
    Ok(vec![Figure::new(format!("{count} are served after, ms"), milliseconds(took), Goal::None), cpu])
}

pub(super) fn connections(fleet: &Fleet, count: u64) -> Result<Vec<Figure>> {
    let empty_bytes = fleet.resident_bytes();
    let _clients = connect(fleet, count)?;
    // Servers shrink the buffers of connections that have been idle for a while.
    interrupt::sleep(Duration::from_secs(5))?;
    Ok(vec![Figure::new(format!("{count} idle, MB"), added_megabytes(fleet, empty_bytes), Goal::None)])
}

pub(super) fn scan(fleet: &Fleet, keys: u64) -> Result<Vec<Figure>> {
    let mut client = Client::try_connect(fleet.addrs()[0])?;
    client.ask_all((0..keys).map(|key| format!("SET {{queue}}:{key} {VALUE}")))?;
    fleet.settle()?;
    let (cpu, (found, _)) = cpu_ms(fleet, || Ok(client.scan("COUNT 100")))?;
    ensure!(BTreeSet::from_iter(found).len() as u64 >= keys, "SCAN has missed keys");
    Ok(vec![cpu])
}

/// Fills a queue on new servers. Returns the resident megabytes that it adds, at first and after `turnover` further
/// pushes and as many pops.
pub(crate) fn queue_megabytes(fleet: &Fleet, jobs: u64, turnover: u64) -> Result<[f64; 2]> {
    let push = || Request::new("LPUSH", VALUE);
    let pop = || Request::new("RPOP", "");
    let empty_bytes = fleet.resident_bytes();
    send_repeated(fleet, jobs, |_| push())?;
    let filled = added_megabytes(fleet, empty_bytes);
    send_repeated(fleet, turnover.saturating_mul(2), |at| if at.is_multiple_of(2) { push() } else { pop() })?;
    Ok([filled, added_megabytes(fleet, empty_bytes)])
}

pub(super) fn turnover(fleet: &Fleet, jobs: u64, turnover: u64) -> Result<Vec<Figure>> {
    let [before, after] = queue_megabytes(fleet, jobs, turnover)?;
    Ok(vec![
        Figure::new(format!("{jobs} jobs, MB"), before, Goal::None),
        Figure::new(format!("growth after {turnover} pushes and pops"), after / before, GROWTH_GOAL),
    ])
}
