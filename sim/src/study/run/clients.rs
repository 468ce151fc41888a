//! The clients. Requests arrive at random times, whether or not earlier ones have been answered, so an outage cannot hide
//! by slowing the clients down.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::faults::exponential;
use super::fleet::Port;
use super::request::{self, Action};
use super::{Run, loads, locks, queues};
use crate::harness::Reply;
use crate::study::plan::{KeyId, ValueKind, Workload};
use crate::study::tally::{Counted, Sample};
use crate::study::timeline::{EventKind, Process, Value};

/// The number of values that are loaded at once, and the pause after them.
const PRELOAD_STEP: (usize, Duration) = (50, Duration::from_millis(5));
/// A new cluster refuses strong writes for a little longer than its longest lease, which is at most an hour.
const QUARANTINE_S_MAX: usize = 4_000;
/// The timeout of the simulator's own requests.
const OWN_TIMEOUT: Duration = Duration::from_secs(60);

/// One request of a client. It has its own random numbers, so that its outcome does not affect other requests, and two
/// scenarios with the same workload get the same requests.
pub(super) struct Request {
    pub(super) key: KeyId,
    field: usize,
    /// The position among its workload's requests, which identifies a job or the holder of a lock.
    pub(super) number: u64,
    pub(super) rng: SmallRng,
    /// The node that answered the latest [call](Self::call).
    node: Option<usize>,
    /// How often the current command has been retried.
    retried: u32,
    /// Whether the simulator makes the request for itself. It then uses any ready node, and waits longer.
    is_own: bool,
}

/// Waits until each workload's keys can be written, and writes or loads them once, beginning with the least popular.
pub(super) async fn preload(run: &Run) {
    for (number, workload) in run.plan.workloads.iter().enumerate() {
        let mut rng = run.world.rng(&format!("preload {}", workload.name));
        let mut request =
            |(key, field)| Request::own(KeyId { workload: number, number: key }, field, &mut rng);
        if run.is_strong(number) {
            request((0, 0)).await_end_of_quarantine(run).await;
        }
        let keys = (0..workload.keys).rev().filter(|_| workload.preloads);
        let values = Vec::from_iter(keys.flat_map(|key| (0..workload.fields).map(move |field| (key, field))));
        let action = if workload.kind == ValueKind::Load { Action::Read } else { Action::Write };
        let mut failures = Vec::new();
        for step in values.chunks(PRELOAD_STEP.0) {
            let mut requests = Vec::from_iter(step.iter().copied().map(&mut request));
            let written =
                join_all(requests.iter_mut().map(|request| request.attempt(run, action, run.now_ms()))).await;
            failures.extend(written.into_iter().filter_map(Result::err));
            sleep(PRELOAD_STEP.1).await;
        }
        if let Some(reason) = failures.first() {
            run.remark(format!(
                "{} values of {} could not be preloaded: {reason}.",
                failures.len(),
                workload.name
            ));
        }
    }
}

/// Runs all workloads until `end`, and waits for their last requests.
pub(super) async fn run(run: &Arc<Run>, end: Instant) {
    let requests = join_all((0..run.plan.workloads.len()).map(|workload| generate(run, workload, end)));
    join(requests, queues::consume(run, end)).await;
}

async fn generate(run: &Arc<Run>, number: usize, end: Instant) {
    let workload = &run.plan.workloads[number];
    let mut rng = run.world.rng(&format!("workload {}", workload.name));
    let weights = (1..=workload.keys).map(|rank| (rank as f64).powf(-workload.zipf));
    let sums =
        Vec::from_iter(weights.scan(0.0, |sum, weight| Some(std::mem::replace(sum, *sum + weight) + weight)));
    let (mut next, mut running) = (Instant::now(), JoinSet::new());
    let mut sent = 0;
    while let Some(gap) = exponential(1.0 / workload.rate, &mut rng).filter(|gap| *gap < end - next) {
        next += gap;
        sent += 1;
        sleep_until(next).await;
        let drawn = rng.random::<f64>() * sums[workload.keys - 1];
        let key = KeyId { workload: number, number: sums.partition_point(|sum| *sum < drawn) };
        let mut request =
            Request { number: sent, ..Request::new(key, rng.random_range(0..workload.fields), &mut rng) };
        let action = match rng.random::<f64>() {
            drawn if drawn < workload.write_share => Action::Write,
            drawn if drawn < workload.write_share + workload.delete_share => Action::Delete,
            _ => Action::Read,
        };
        let run = run.clone();
        running.spawn(async move { request.perform(&run, action).await });
        while running.try_join_next().is_some() {}
    }
    while running.join_next().await.is_some() {}
}

impl Request {
    pub(super) fn new(key: KeyId, field: usize, rng: &mut SmallRng) -> Self {
        Self { key, field, number: 0, rng: SmallRng::from_rng(rng), node: None, retried: 0, is_own: false }
    }

    /// Creates a request that the simulator makes for itself.
    pub(super) fn own(key: KeyId, field: usize, rng: &mut SmallRng) -> Self {
        Self { is_own: true, ..Self::new(key, field, rng) }
    }

    pub(super) fn workload<'a>(&self, run: &'a Run) -> &'a Workload {
        &run.plan.workloads[self.key.workload]
    }

    /// Writes a key beside those of the workload, until that is no longer refused for the time being.
    async fn await_end_of_quarantine(&mut self, run: &Run) {
        let workload = self.workload(run);
        let probe = request::encode(workload, Action::Write, (&format!("{}probe", workload.prefix), 0), b"1");
        for _ in 0..QUARANTINE_S_MAX {
            let reply = self.call(run, &probe).await;
            if !reply.is_err_and(|reason| reason == "TRYAGAIN" || reason == "NOQUORUM") {
                return;
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    async fn perform(&mut self, run: &Run, action: Action) {
        let sample = self.complete(run, action).await;
        if matches!(sample, Sample::Read { is_hit: false, .. }) && self.workload(run).fills_misses {
            self.complete(run, Action::Write).await;
        }
    }

    /// Makes attempts until one succeeds or no retry is left, and counts them as one request.
    async fn complete(&mut self, run: &Run, action: Action) -> Sample {
        let began_ms = run.now_ms();
        self.retried = 0;
        let mut outcome = self.attempt(run, action, began_ms).await;
        while outcome.is_err() && self.back_off(run).await {
            outcome = self.attempt(run, action, began_ms).await;
        }
        let sample = outcome.unwrap_or_else(Sample::Failed);
        run.record.lock().count(self.key.workload, began_ms, &sample);
        sample
    }

    async fn attempt(&mut self, run: &Run, action: Action, began_ms: u64) -> Result<Sample, String> {
        // The futures of the Rust API are large, so only their own requests should have to hold them.
        match (self.workload(run).kind, action) {
            (ValueKind::Lock, _) => return locks::take(run, self, began_ms).await,
            (ValueKind::Queue, _) => queues::push(run, self).await?,
            (ValueKind::Load, Action::Read) => return Box::pin(loads::read(run, self, began_ms)).await,
            (ValueKind::Load, _) => Box::pin(loads::change(run, self)).await?,
            (_, Action::Read) => {
                let (node, seen) = self.read(run).await?;
                let stale_ms = self.judge(run, node, seen, began_ms);
                return Ok(Sample::Read {
                    took_ms: run.now_ms() - began_ms,
                    is_hit: seen.is_some(),
                    stale_ms,
                });
            }
            _ => self.write(run, action).await?,
        }
        Ok(Sample::Write { took_ms: run.now_ms() - began_ms })
    }

    /// Waits before a retry. Returns `false` at once if none is left.
    async fn back_off(&mut self, run: &Run) -> bool {
        let workload = self.workload(run);
        if self.retried >= workload.retries {
            return false;
        }
        let pause = workload.backoff_before(self.retried).mul_f64(self.rng.random_range(0.5..1.0));
        sleep(pause).await;
        self.retried += 1;
        run.count(self.key, Counted::Retry);
        true
    }

    /// Sends commands once. The client stays with a node until a call fails.
    pub(super) async fn call(&mut self, run: &Run, commands: &[u8]) -> Result<Reply, String> {
        self.call_blocking(run, commands, Duration::ZERO).await
    }

    /// Like [`call`](Self::call), for a command that may block for `wait` before its timeout begins.
    pub(super) async fn call_blocking(
        &mut self,
        run: &Run,
        commands: &[u8],
        wait: Duration,
    ) -> Result<Reply, String> {
        let kept = self.node.take().and_then(|node| Some((node, run.fleet.port(node)?)));
        let (node, port) = kept.map_or_else(|| self.connect(run), Ok)?;
        let reply = request::send(port, commands, wait + self.timeout(self.workload(run))).await?;
        self.node = Some(node);
        Ok(reply)
    }

    /// Sends a release or an acknowledgement, which has its own retries but does not count as a request.
    pub(super) async fn follow_up(&mut self, run: &Run, commands: &[u8]) {
        self.retried = 0;
        while self.call(run, commands).await.is_err() && self.back_off(run).await {}
    }

    /// Chooses a node as a load balancer would that follows `/readyz`, unless the client cannot fail over.
    pub(super) fn connect(&mut self, run: &Run) -> Result<(usize, Port), String> {
        let workload = self.workload(run);
        let all = self.is_own.then(|| Vec::from_iter(0..run.plan.nodes.len()));
        let (nodes, fails_over) =
            (all.as_ref().unwrap_or(&workload.nodes), self.is_own || workload.fails_over);
        let is_usable = |node: &usize| !fails_over || run.fleet.process(*node) == Process::Ready;
        let node = nodes.choose(&mut self.rng).copied().filter(is_usable).or_else(|| {
            Vec::from_iter(nodes.iter().copied().filter(is_usable)).choose(&mut self.rng).copied()
        });
        let node = node.ok_or("no node ready")?;
        Ok((node, run.fleet.port(node).ok_or("node down")?))
    }

    pub(super) fn timeout(&self, workload: &Workload) -> Duration {
        if self.is_own { OWN_TIMEOUT } else { workload.timeout }
    }

    /// Returns the node that answered, and the number in its value.
    pub(super) async fn read(&mut self, run: &Run) -> Result<(usize, Option<u64>), String> {
        let workload = self.workload(run);
        let (node, port) = self.connect(run)?;
        let commands =
            request::encode(workload, Action::Read, (&run.plan.key_name(self.key), self.field), &[]);
        match request::send(port, &commands, self.timeout(workload)).await {
            Ok(Reply::Bulk(Some(value))) => Ok((node, request::number_in(workload, &value))),
            Ok(_) => Ok((node, None)),
            Err(reason) => {
                run.record.lock().events.add(self.key, node, run.now_ms(), EventKind::Failed);
                Err(reason)
            }
        }
    }

    /// Records a read, and returns its staleness if that can be known.
    pub(super) fn judge(&self, run: &Run, node: usize, seen: Option<u64>, began_ms: u64) -> Option<u64> {
        let (mut record, now_ms) = (run.record.lock(), run.now_ms());
        let stale_ms = match run.plan.workloads[self.key.workload].kind {
            // In a full cache, any read may miss.
            _ if seen.is_none() && record.has_evicted => None,
            ValueKind::Counter => record.key(self.key).counter_staleness(seen.unwrap_or(0), began_ms),
            ValueKind::Load => Some(record.key(self.key).loaded_staleness(seen.unwrap_or(0), began_ms)),
            _ => Some(record.key(self.key).staleness(self.field, seen, (began_ms, now_ms))),
        };
        let value = Value { field: self.field, number: seen };
        record.events.add(self.key, node, now_ms, EventKind::Read { value, stale_ms: stale_ms.unwrap_or(0) });
        stale_ms
    }

    async fn write(&mut self, run: &Run, action: Action) -> Result<(), String> {
        let Self { key, field, .. } = *self;
        let workload = self.workload(run);
        if workload.kind == ValueKind::Counter && self.retried == 0 {
            run.record.lock().key(key).increments_requested += 1;
        }
        let (node, port) = self.connect(run)?;
        let number = (workload.kind != ValueKind::Counter)
            .then(|| run.record.lock().key(key).begin(field, action == Action::Delete, run.now_ms()));
        let value = number.map_or_default(|number| request::value(workload, number, &mut self.rng));
        let commands = request::encode(workload, action, (&run.plan.key_name(key), field), &value);
        let reply = request::send(port, &commands, self.timeout(workload)).await;
        // `HDEL` removes only a field that it finds. `DEL` counts whatever it replies.
        let removes_field = action == Action::Delete && workload.kind == ValueKind::Hash;
        let has_written = reply.is_ok() && !(removes_field && matches!(reply, Ok(Reply::Integer(0))));
        let (mut record, now_ms) = (run.record.lock(), run.now_ms());
        match number {
            Some(number) => record.key(key).end(field, number, has_written, now_ms),
            None if has_written => record.key(key).acknowledge_increment(now_ms),
            None => {}
        }
        reply.map(drop).inspect_err(|_| record.events.add(key, node, now_ms, EventKind::Failed))
    }
}
