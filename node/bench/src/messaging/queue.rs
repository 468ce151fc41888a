//! Measures the speed and the memory of one list that serves as a job queue.

use anyhow::Result;

use super::setup::{CONNECTIONS, Layout, PIPELINE, Setup, System};
use crate::support::VALUE;
use crate::support::protocol::{Request, digits};
use crate::support::report::{Goal, Pair, Row};
use crate::support::rounds::Rounds;

/// A queue counts as having kept its size up to this factor, which allows for the allocator's slack.
const GROWTH_TOLERANCE: f64 = 1.1;
/// The most pushes in one run of the load generator, which needs memory for each request.
const TURNOVER_STEP: u64 = 1_000_000;

fn push() -> Request {
    Request::new("LPUSH", VALUE)
}

fn pop() -> Request {
    Request::new("RPOP", "")
}

/// Sends `count` requests, rounded up to whole pipelines, by repeating `pattern`. Returns their rate. Fails if
/// a pop finds the queue empty.
fn send(system: &System, layout: Layout, pattern: &[fn() -> Request], count: usize) -> Result<f64> {
    let batch = system.batch(layout, pattern.iter().cycle().take(PIPELINE).map(|request| request()));
    system.rate(system.fleet.addrs()[0], CONNECTIONS, batch, &vec![digits(0); count], None)
}

pub(crate) fn rates(setup: &Setup<'_>) -> Result<Vec<Row>> {
    let (jobs, mut rows) = (setup.args.jobs as usize / 5, Vec::new());
    for layout in Layout::ALL {
        let goal = if layout.nodes == 1 { Goal::AtLeast(1.0) } else { Goal::None };
        let rates = setup.alternate(&setup.start(layout, &[])?, |system| {
            Ok([send(system, layout, &[push], jobs)?, send(system, layout, &[pop], jobs)?])
        })?;
        for (command, rates) in ["LPUSH", "RPOP"].into_iter().zip(rates) {
            rows.extend(rates.rows(format!("{}, {command}/s", layout.label), 0, goal));
        }
    }
    Ok(rows)
}

/// Fills the queue of a new server. Returns the resident megabytes that the queue adds, at first and after
/// `turnover` further pushes and as many pops.
fn megabytes(setup: &Setup<'_>, system: &System, turnover: u64) -> Result<[f64; 2]> {
    let empty_bytes = system.fleet.resident_bytes();
    let added = || system.fleet.resident_bytes().saturating_sub(empty_bytes) as f64 / 1e6;
    send(system, Layout::SINGLE, &[push], setup.args.jobs as usize)?;
    let filled = added();
    for done in (0..turnover).step_by(TURNOVER_STEP as usize) {
        send(system, Layout::SINGLE, &[push, pop], 2 * TURNOVER_STEP.min(turnover - done) as usize)?;
    }
    Ok([filled, added()])
}

/// Returns [`megabytes`] for rumour and for Valkey.
fn on_new_servers(setup: &Setup<'_>, turnover: u64) -> Result<[[f64; 2]; 2]> {
    let [rumour, valkey] = setup.start(Layout::SINGLE, &[])?;
    Ok([megabytes(setup, &rumour, turnover)?, megabytes(setup, &valkey, turnover)?])
}

pub(crate) fn memory(setup: &Setup<'_>) -> Result<Vec<Row>> {
    let round = |_| Ok(on_new_servers(setup, 0)?.map(|[filled, _]| filled));
    let rounds = Rounds((0..setup.args.rounds).map(round).collect::<Result<_>>()?);
    Ok(rounds.rows(format!("{} jobs, MB", setup.args.jobs), 1, Goal::AtMost(2.0)).into())
}

pub(crate) fn turnover(setup: &Setup<'_>) -> Result<Vec<Row>> {
    let [rumour, valkey] = on_new_servers(setup, setup.args.turnover)?;
    let sizes = Pair { rumour, valkey: Some(valkey) };
    let label = format!("after {} pushes and as many pops, MB", setup.args.turnover);
    let growth = sizes.map(|[before, after]| after / before);
    Ok(vec![
        Row::new(label, sizes.map(|[_, after]| *after), 1, Goal::None),
        Row::new("  ratio to the size before", growth, 2, Goal::AtMost(GROWTH_TOLERANCE)),
    ])
}
