//! Measures the speed and the memory of one list that serves as a job queue.

use anyhow::Result;

use super::setup::{CONNECTIONS, Layout, PIPELINE, Setup, System};
use crate::cliffs::costs::{GROWTH_GOAL, queue_megabytes};
use crate::support::VALUE;
use crate::support::protocol::{Request, digits};
use crate::support::report::{Goal, Pair, Row};
use crate::support::rounds::Rounds;

fn push() -> Request {
    Request::new("LPUSH", VALUE)
}

fn pop() -> Request {
    Request::new("RPOP", "")
}

/// Sends `count` requests, rounded up to whole pipelines. Returns their rate. Fails if
/// a pop finds the queue empty.
fn send(system: &System, layout: Layout, request: fn() -> Request, count: usize) -> Result<f64> {
    let batch = system.batch(layout, std::iter::repeat_with(request).take(PIPELINE));
    system.rate(system.fleet.addrs()[0], CONNECTIONS, batch, &vec![digits(0); count], None)
}

pub(crate) fn rates(setup: &Setup<'_>) -> Result<Vec<Row>> {
    let (jobs, mut rows) = (setup.args.jobs as usize / 5, Vec::new());
    for layout in Layout::ALL {
        let goal = if layout.nodes == 1 { Goal::AtLeast(1.0) } else { Goal::None };
        let rates = setup.alternate(&setup.start(layout, &[])?, |system| {
            Ok([send(system, layout, push, jobs)?, send(system, layout, pop, jobs)?])
        })?;
        for (command, rates) in ["LPUSH", "RPOP"].into_iter().zip(rates) {
            rows.extend(rates.rows(format!("{}, {command}/s", layout.label), 0, goal));
        }
    }
    Ok(rows)
}

/// Returns [`queue_megabytes`] for rumour and for Valkey.
fn on_new_servers(setup: &Setup<'_>, turnover: u64) -> Result<[[f64; 2]; 2]> {
    let [rumour, valkey] = setup.start(Layout::SINGLE, &[])?;
    let jobs = setup.args.jobs.into();
    Ok([queue_megabytes(&rumour.fleet, jobs, turnover)?, queue_megabytes(&valkey.fleet, jobs, turnover)?])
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
        Row::new("  ratio to the size before", growth, 2, GROWTH_GOAL),
    ])
}
