//! Measures how fast the consumers of a group read and acknowledge the entries of one stream.

use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};

use super::setup::{Layout, PIPELINE, Setup, System};
use crate::support::report::{Goal, Row};
use crate::support::{Client, Reply, VALUE, interrupt};

const CONSUMERS: usize = 8;

pub(crate) fn rates(setup: &Setup<'_>) -> Result<Vec<Row>> {
    let (jobs, mut rows) = (setup.args.jobs as usize / 10, Vec::new());
    for (layout, ratio_min) in [(Layout::SINGLE, 1.0), (Layout::AWAITED, 0.8)] {
        let rates = setup.alternate(&setup.start(layout, &[])?, |system| {
            Ok([rate(system, layout, jobs, 0)?, rate(system, layout, jobs, jobs)?])
        })?;
        for (backlog, rates) in [0, jobs].into_iter().zip(rates) {
            let label = format!("{}, {backlog} pending, entries/s", layout.label);
            rows.extend(rates.rows(label, 0, Goal::AtLeast(ratio_min)));
        }
    }
    Ok(rows)
}

/// Returns the rate at which `jobs` entries are consumed, while `backlog` older ones stay pending.
fn rate(system: &System, layout: Layout, jobs: usize, backlog: usize) -> Result<f64> {
    let mut client = Client::try_connect(system.fleet.addrs()[0])?;
    client.ask("DEL jobs")?;
    client.ask("XGROUP CREATE jobs workers $ MKSTREAM")?;
    client.ask_all((0..backlog + jobs).map(|_| format!("XADD jobs * job {VALUE}")))?;
    client
        .ask_all((0..backlog).map(|_| "XREADGROUP GROUP workers stuck COUNT 1 STREAMS jobs >".to_owned()))?;
    system.fleet.settle()?;
    let (addr, end, began) = (system.fleet.addrs()[0], system.pipeline_end(layout), Instant::now());
    let consumed = thread::scope(|scope| {
        let end = end.as_deref().map(str::trim_end);
        let start = |name| scope.spawn(move || consume(Client::try_connect(addr)?, name, end));
        let consumers = Vec::from_iter((0..CONSUMERS).map(start));
        let counts = consumers.into_iter().map(|it| it.join().map_err(|_| anyhow!("a consumer panicked"))?);
        counts.sum::<Result<usize>>()
    })?;
    let took = began.elapsed();
    ensure!(consumed == jobs, "the consumers got {consumed} of {jobs} entries");
    system.fleet.settle()?;
    Ok(jobs as f64 / took.as_secs_f64())
}

/// Acknowledges each batch in the pipeline that reads the next. Returns the number of entries.
fn consume(mut client: Client, name: usize, end: Option<&str>) -> Result<usize> {
    let read = format!("XREADGROUP GROUP workers {name} COUNT {PIPELINE} STREAMS jobs >");
    let (mut ids, mut consumed) = (Vec::<String>::new(), 0);
    loop {
        interrupt::check()?;
        let acknowledgement = (!ids.is_empty()).then(|| format!("XACK jobs workers {}", ids.join(" ")));
        let requests = acknowledgement.into_iter().chain([read.clone()]).chain(end.map(str::to_owned));
        let replies =
            client.exchange(requests)?.into_iter().map(Reply::checked).collect::<Result<Vec<_>>>()?;
        let Some(Reply::Many(streams)) = replies.get(usize::from(!ids.is_empty())) else {
            return Ok(consumed);
        };
        ids = streams.first().and_then(ids_in).context("the reply to XREADGROUP is malformed")?;
        consumed += ids.len();
    }
}

fn ids_in(stream: &Reply) -> Option<Vec<String>> {
    let id_of = |entry: &Reply| match items(entry)?.first()? {
        Reply::Bulk(id) => String::from_utf8(id.clone()).ok(),
        _ => None,
    };
    items(items(stream)?.get(1)?)?.iter().map(id_of).collect()
}

fn items(reply: &Reply) -> Option<&[Reply]> {
    if let Reply::Many(items) = reply { Some(items.as_slice()) } else { None }
}
