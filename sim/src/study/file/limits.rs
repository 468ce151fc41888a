//! The size limits of a scenario. They keep a run within a few gigabytes of memory and about an hour of real time.

use std::time::Duration;

use toml::Spanned;

use super::error::{FileError, Source};
use crate::study::plan::{StudyPlan, Timing, ValueKind, Workload};

pub(super) const FILE_BYTES: u64 = 1_000_000;
pub(super) const NODES: usize = 100;
pub(super) const WORKLOADS: usize = 20;
/// Idle nodes cost in proportion to the number of their connections.
const NODES_SQUARED_SECONDS: f64 = 10e6;
const SECONDS: f64 = 86_400.0;
const FAULTS: f64 = 10_000.0;
const REQUESTS: f64 = 10e6;
const VALUES: f64 = 1e6;
const STORED_BYTES: f64 = 2e9;
const SENT_BYTES: f64 = 20e9;
const WAITING_BYTES: f64 = 2e9;
/// What a request needs while it waits, besides its value.
const REQUEST_BYTES: f64 = 5_000.0;
/// What a node needs for a value besides its bytes.
const OVERHEAD_BYTES: f64 = 100.0;

/// Checks the sizes that depend on several keys. An error points to the duration, or to the workload that exceeds a limit.
pub(super) fn check<D, W>(
    source: Source<'_>,
    plan: &StudyPlan,
    duration: &Spanned<D>,
    workloads: &[Spanned<W>],
) -> Result<(), FileError> {
    let (nodes, seconds) = (plan.nodes.len() as f64, (plan.warmup + plan.duration).as_secs_f64());
    let seconds_max = (NODES_SQUARED_SECONDS / (nodes * nodes)).min(SECONDS).floor();
    if seconds > seconds_max {
        let problem =
            format!("with {nodes} nodes, warm-up and duration may add up to at most {seconds_max}s");
        return Err(source.at(duration, problem));
    }
    let faults = plan.faults.iter().map(|fault| match fault.timing {
        Timing::At(_) => 1.0,
        Timing::Every(gap, _) => plan.duration.div_duration_f64(gap + fault.lasting.unwrap_or_default()),
    });
    if faults.sum::<f64>() > FAULTS {
        return Err(
            source.at(duration, format!("a run may have at most {FAULTS} faults: use a shorter duration"))
        );
    }
    let mut totals = [0.0; 5];
    for (workload, place) in plan.workloads.iter().zip(workloads) {
        totals.iter_mut().zip(sizes(plan, workload, seconds)).for_each(|(total, size)| *total += size);
        let limits = [
            (
                REQUESTS,
                "the workloads make more than 10 million requests, counting retries: lower the rate or the duration",
            ),
            (
                VALUES,
                "the workloads have more than a million keys, fields and jobs: scale them and max_memory down together",
            ),
            (
                STORED_BYTES,
                "all copies of the values take more than 2 GB: scale value_size and max_memory down together",
            ),
            (
                SENT_BYTES,
                "the requests move more than 20 GB, counting all copies: lower the rate, value_size or the duration",
            ),
            (
                WAITING_BYTES,
                "the requests that can wait at once take more than 2 GB: lower the rate or the timeout",
            ),
        ];
        if let Some((_, (_, problem))) = totals.iter().zip(limits).find(|(total, (limit, _))| *total > limit)
        {
            return Err(source.at(place, problem));
        }
    }
    Ok(())
}

/// Estimates how much of each limit a workload uses.
fn sizes(plan: &StudyPlan, workload: &Workload, seconds: f64) -> [f64; 5] {
    let copies = plan.nodes.iter().map(|node| match node.settings.replicas.unwrap_or_default() {
        rumour::placement::Replicas::Count(count) => usize::from(count.get()).min(plan.nodes.len()),
        _ => plan.nodes.len(),
    });
    let value_bytes = if workload.kind == ValueKind::Counter { 0.0 } else { workload.value_bytes as f64 };
    let bytes = (value_bytes + OVERHEAD_BYTES) * copies.max().unwrap_or(1) as f64;

    let attempts = workload.retries + 1;
    // An idle worker asks once a second.
    let polls = (workload.workers * workload.keys) as f64;
    let requests = (workload.rate * f64::from(attempts) + polls) * seconds;
    let values = if workload.kind == ValueKind::Queue {
        workload.rate * seconds
    } else {
        workload.keys as f64 * workload.fields as f64
    };

    let pauses: Duration = (0..workload.retries).map(|retry| workload.backoff_before(retry)).sum();
    let longest = workload.timeout * attempts + pauses + workload.work;
    let waiting = workload.rate * longest.as_secs_f64().min(seconds);
    [requests, values, values * bytes, requests * bytes, waiting * (bytes + REQUEST_BYTES)]
}
