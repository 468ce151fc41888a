//! Measures how fast clients add entries to one stream, read them as a group and acknowledge them.

use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};

use super::setup::{Layout, PIPELINE, Setup, System};
use crate::support::report::{Goal, Row};
use crate::support::{Client, Reply, VALUE, interrupt};

const CONSUMERS: usize = 8;
const FEW_PENDING: usize = 10;
const REMOVED_AT_ONCE: usize = 100;

pub(crate) fn rates(setup: &Setup<'_>) -> Result<Vec<Row>> {
    let (many_pending, mut rows) = (setup.args.jobs as usize, Vec::new());
    let batches = (many_pending / 10).div_ceil(CONSUMERS * PIPELINE);
    for (layout, ratio_min) in [(Layout::SINGLE, 1.0), (Layout::AWAITED, 0.8)] {
        let systems = setup.start(layout, &[])?;
        for backlog in [FEW_PENDING, many_pending] {
            systems.iter().try_for_each(|system| fill(system, backlog))?;
            let [rates] = setup.alternate(&systems, |system| Ok([rate(system, layout, batches)?]))?;
            let label = format!("{}, {backlog} pending, cycles/s", layout.label);
            rows.extend(rates.rows(label, 0, Goal::AtLeast(ratio_min)));
        }
    }
    Ok(rows)
}

/// Creates the stream and its group, with `backlog` entries that stay pending.
fn fill(system: &System, backlog: usize) -> Result<()> {
    let mut client = Client::try_connect(system.fleet.addrs()[0])?;
    client.ask("DEL jobs")?;
    client.ask("XGROUP CREATE jobs workers $ MKSTREAM")?;
    // The entries are short, so that a million fit in one key.
    client.ask_all((0..backlog).map(|_| "XADD jobs * j 1".to_owned()))?;
    let read = "XREADGROUP GROUP workers stuck COUNT 100 STREAMS jobs >";
    client.ask_all((0..backlog.div_ceil(100)).map(|_| read.to_owned()))?;
    system.fleet.settle()?;
    Ok(())
}

/// Returns the rate at which each client's `batches` are consumed. Their entries are removed afterwards, so that
/// every round begins with the same stream.
fn rate(system: &System, layout: Layout, batches: usize) -> Result<f64> {
    let (addr, end, began) = (system.fleet.addrs()[0], system.pipeline_end(layout), Instant::now());
    let consumed = thread::scope(|scope| {
        let end = end.as_deref().map(str::trim_end);
        let start = |name| scope.spawn(move || consume(Client::try_connect(addr)?, name, batches, end));
        let consumers = Vec::from_iter((0..CONSUMERS).map(start));
        let ids = consumers.into_iter().map(|it| it.join().map_err(|_| anyhow!("a consumer panicked"))?);
        ids.collect::<Result<Vec<Vec<String>>>>()
    })?;
    let (took, jobs) = (began.elapsed(), CONSUMERS * batches * PIPELINE);
    let ids = consumed.concat();
    ensure!(ids.len() == jobs, "the consumers got {} of {jobs} entries", ids.len());
    let removal = |ids: String| [format!("XACK jobs workers {ids}"), format!("XDEL jobs {ids}")];
    Client::try_connect(addr)?
        .ask_all(ids.chunks(REMOVED_AT_ONCE).map(|ids| ids.join(" ")).flat_map(removal))?;
    system.fleet.settle()?;
    Ok(jobs as f64 / took.as_secs_f64())
}

/// Each pipeline acknowledges a batch, adds the next and reads it. Returns the IDs of the entries read.
fn consume(mut client: Client, name: usize, batches: usize, end: Option<&str>) -> Result<Vec<String>> {
    let add = format!("XADD jobs * job {VALUE}");
    let read = format!("XREADGROUP GROUP workers {name} COUNT {PIPELINE} STREAMS jobs >");
    let (mut ids, mut consumed) = (Vec::<String>::new(), Vec::new());
    for _ in 0..batches {
        interrupt::check()?;
        let acknowledgement = (!ids.is_empty()).then(|| format!("XACK jobs workers {}", ids.join(" ")));
        let requests = acknowledgement.into_iter().chain(std::iter::repeat_n(add.clone(), PIPELINE));
        let requests = requests.chain([read.clone()]).chain(end.map(str::to_owned));
        let replies =
            client.exchange(requests)?.into_iter().map(Reply::checked).collect::<Result<Vec<_>>>()?;
        let streams = replies.get(usize::from(!ids.is_empty()) + PIPELINE).and_then(items);
        ids = streams.and_then(|it| ids_in(it.first()?)).context("the reply to XREADGROUP has no entries")?;
        consumed.extend_from_slice(&ids);
    }
    Ok(consumed)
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
