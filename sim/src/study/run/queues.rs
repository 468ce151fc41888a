//! Job queues on lists: their producers and workers, and what became of each job.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::Run;
use super::clients::Request;
use super::request;
use crate::harness::Reply;
use crate::study::plan::{KeyId, ValueKind};
use crate::study::tally::{Counted, Sample};

/// How long a pop blocks.
const BLOCK_TIME: Duration = Duration::from_secs(1);
/// The least time between two pops that return no job.
const POP_INTERVAL: Duration = Duration::from_millis(100);

/// A job that a producer has tried to push.
pub(super) struct Job {
    pushed_ms: u64,
    is_acknowledged: bool,
    is_delivered: bool,
}

/// The keys of a queue. They share a hash tag, so that a job moves between them in one step.
struct Lists {
    waiting: String,
    /// The jobs that workers have not acknowledged yet.
    taken: String,
}

impl Lists {
    fn of(run: &Run, queue: KeyId) -> Self {
        let waiting = format!("{}{{{}}}", run.plan.workloads[queue.workload].prefix, queue.number);
        Self { taken: format!("{waiting}:taken"), waiting }
    }
}

fn queues(run: &Run) -> Vec<KeyId> {
    let workloads = run.plan.workloads.iter().enumerate().filter(|(_, one)| one.kind == ValueKind::Queue);
    workloads
        .flat_map(|(workload, one)| (0..one.keys).map(move |number| KeyId { workload, number }))
        .collect()
}

/// Pushes the job with the request's number. A retry pushes the same job again.
pub(super) async fn push(run: &Run, request: &mut Request) -> Result<(), String> {
    let workload = request.workload(run);
    let id = (request.key, request.number);
    let job = Job { pushed_ms: run.now_ms(), is_acknowledged: false, is_delivered: false };
    run.record.lock().jobs.entry(id).or_insert(job);

    let value = request::value(workload, request.number, &mut request.rng);
    let list = Lists::of(run, request.key).waiting;
    let push = request::encode(workload, request::Action::Write, (&list, 0), &value);
    request.call(run, &push).await?;
    run.record.lock().jobs.entry(id).and_modify(|job| job.is_acknowledged = true);
    Ok(())
}

/// Runs the workers of all queues until `end`, and waits for their last jobs.
pub(super) async fn consume(run: &Arc<Run>, end: Instant) {
    let mut tasks = JoinSet::new();
    for queue in queues(run) {
        let workload = &run.plan.workloads[queue.workload];
        let mut rng = run.world.rng(&format!("workers {} {}", workload.name, queue.number));
        for _ in 0..workload.workers {
            tasks.spawn(work(run.clone(), Request::new(queue, 0, &mut rng), end));
        }
        if let Some(interval) = workload.redeliver_after {
            tasks.spawn(redeliver(run.clone(), Request::new(queue, 0, &mut rng), interval, end));
        }
    }
    while tasks.join_next().await.is_some() {}
}

async fn work(run: Arc<Run>, mut worker: Request, end: Instant) {
    let workload = worker.workload(&run);
    let lists = Lists::of(&run, worker.key);
    while Instant::now() < end {
        let began = Instant::now();
        let Some(job) = pop(&run, &mut worker, &lists).await else {
            sleep_until(began + POP_INTERVAL).await;
            continue;
        };
        record_delivery(&run, worker.key, &job);
        sleep(workload.work).await;
        if workload.redeliver_after.is_some() {
            acknowledge(&run, &mut worker, &lists, &job).await;
        }
    }
}

async fn pop(run: &Run, worker: &mut Request, lists: &Lists) -> Option<Bytes> {
    let workload = worker.workload(run);
    let waiting = lists.waiting.as_bytes();
    let seconds = BLOCK_TIME.as_secs().to_string();
    let command = if workload.redeliver_after.is_some() {
        request::command(
            workload,
            &[b"BLMOVE", waiting, lists.taken.as_bytes(), b"RIGHT", b"LEFT", seconds.as_bytes()],
        )
    } else {
        request::command(workload, &[b"BRPOP", waiting, seconds.as_bytes()])
    };
    let reply = worker.call_blocking(run, &command, BLOCK_TIME).await.ok()?;
    strings(reply).pop()
}

async fn acknowledge(run: &Run, client: &mut Request, lists: &Lists, job: &[u8]) {
    let remove = request::command(client.workload(run), &[b"LREM", lists.taken.as_bytes(), b"1", job]);
    client.follow_up(run, &remove).await;
}

fn record_delivery(run: &Run, queue: KeyId, value: &[u8]) {
    let now_ms = run.now_ms();
    let mut record = run.record.lock();
    let Some(number) = request::number_in(&run.plan.workloads[queue.workload], value) else { return };
    let Some(job) = record.jobs.get_mut(&(queue, number)) else { return };
    let sample = if job.is_delivered {
        Sample::Counted(Counted::RepeatedJob)
    } else {
        Sample::Job { delay_ms: now_ms - job.pushed_ms }
    };
    job.is_delivered = true;
    record.count(queue.workload, now_ms, &sample);
}

/// Returns the jobs that stay unacknowledged for a whole interval to the front of the queue.
async fn redeliver(run: Arc<Run>, mut client: Request, interval: Duration, end: Instant) {
    let workload = client.workload(&run);
    let lists = Lists::of(&run, client.key);
    let mut earlier = BTreeSet::new();
    while Instant::now() + interval < end {
        sleep(interval).await;
        let Ok(taken) = elements(&run, &mut client, &lists.taken).await else { continue };
        let overdue = &taken & &earlier;
        earlier = &taken - &overdue;
        for job in overdue {
            // The copy gets other bytes, so that removing the original cannot remove the copy.
            let copy = [&job[..], b"+".as_slice()].concat();
            let push = request::command(workload, &[b"RPUSH", lists.waiting.as_bytes(), copy.as_slice()]);
            if client.call(&run, &push).await.is_ok() {
                acknowledge(&run, &mut client, &lists, &job).await;
            }
        }
    }
}

/// Counts the pushed jobs that no worker has received, as waiting or as lost. Fails if a queue stays unreadable.
pub(super) async fn audit(run: &Run) -> Result<(), String> {
    let mut rng = run.world.rng("audit of queues");
    let mut retries = 0..super::audit::READ_RETRIES;
    let mut queued = BTreeSet::new();
    for queue in queues(run) {
        let mut client = Request::own(queue, 0, &mut rng);
        let Lists { waiting, taken } = Lists::of(run, queue);
        for list in [waiting, taken] {
            let jobs = loop {
                match elements(run, &mut client, &list).await {
                    Ok(jobs) => break jobs,
                    Err(reason) if retries.next().is_none() => return Err(reason),
                    Err(_) => sleep(Duration::from_secs(1)).await,
                }
            };
            let numbers = jobs.iter().filter_map(|job| request::number_in(client.workload(run), job));
            queued.extend(numbers.map(|number| (queue, number)));
        }
    }

    let jobs = std::mem::take(&mut run.record.lock().jobs);
    for (id, _) in jobs.iter().filter(|(_, job)| job.is_acknowledged && !job.is_delivered) {
        run.count(id.0, if queued.contains(id) { Counted::WaitingJob } else { Counted::LostJob });
    }
    Ok(())
}

async fn elements(run: &Run, client: &mut Request, list: &str) -> Result<BTreeSet<Bytes>, String> {
    let range = request::command(client.workload(run), &[b"LRANGE", list.as_bytes(), b"0", b"-1"]);
    let reply = client.call(run, &range).await?;
    Ok(strings(reply).into_iter().collect())
}

fn strings(reply: Reply) -> Vec<Bytes> {
    match reply {
        Reply::Bulk(Some(value)) => vec![value],
        Reply::Array(items) => items.into_iter().flat_map(strings).collect(),
        _ => Vec::new(),
    }
}
