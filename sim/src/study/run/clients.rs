//! The clients. Requests arrive at random times, whether or not earlier ones have been answered, so an outage cannot hide
//! by slowing the clients down.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::Run;
use super::faults::exponential;
use super::fleet::Port;
use super::request::{self, Action, Reply};
use crate::study::plan::{KeyId, ValueKind, Workload};
use crate::study::tally::Sample;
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
    key: KeyId,
    field: usize,
    rng: SmallRng,
    /// Whether the simulator makes the request for itself. It then uses any ready node, and waits longer.
    is_own: bool,
}

/// Waits until each workload's keys can be written, and writes them once, beginning with the least popular.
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
        let mut failures = Vec::new();
        for step in values.chunks(PRELOAD_STEP.0) {
            let mut requests = Vec::from_iter(step.iter().copied().map(&mut request));
            let written =
                join_all(requests.iter_mut().map(|request| request.write(run, Action::Write))).await;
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
    join_all((0..run.plan.workloads.len()).map(|workload| generate(run, workload, end))).await;
}

async fn generate(run: &Arc<Run>, number: usize, end: Instant) {
    let workload = &run.plan.workloads[number];
    let mut rng = run.world.rng(&format!("workload {}", workload.name));
    let weights = (1..=workload.keys).map(|rank| (rank as f64).powf(-workload.zipf));
    let sums =
        Vec::from_iter(weights.scan(0.0, |sum, weight| Some(std::mem::replace(sum, *sum + weight) + weight)));
    let (mut next, mut running) = (Instant::now(), JoinSet::new());
    while let Some(gap) = exponential(1.0 / workload.rate, &mut rng).filter(|gap| *gap < end - next) {
        next += gap;
        sleep_until(next).await;
        let drawn = rng.random::<f64>() * sums[workload.keys - 1];
        let key = KeyId { workload: number, number: sums.partition_point(|sum| *sum < drawn) };
        let mut request =
            Request { is_own: false, ..Request::own(key, rng.random_range(0..workload.fields), &mut rng) };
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
    /// Creates a request that the simulator makes for itself.
    pub(super) fn own(key: KeyId, field: usize, rng: &mut SmallRng) -> Self {
        Self { key, field, rng: SmallRng::from_rng(rng), is_own: true }
    }

    /// Writes a key beside those of the workload, until that is no longer refused for the time being.
    async fn await_end_of_quarantine(&mut self, run: &Run) {
        let workload = &run.plan.workloads[self.key.workload];
        let probe = request::encode(workload, Action::Write, (&format!("{}probe", workload.prefix), 0), b"1");
        for _ in 0..QUARANTINE_S_MAX {
            let Ok((_, port)) = self.connect(run, workload) else { return };
            let reply = request::send(port, &probe, OWN_TIMEOUT).await;
            if !reply.is_err_and(|reason| reason == "TRYAGAIN" || reason == "NOQUORUM") {
                return;
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    async fn perform(&mut self, run: &Run, mut action: Action) {
        let (workload, mut began_ms) = (self.key.workload, run.now_ms());
        if action == Action::Read {
            let read = self.read(run).await;
            let is_miss = matches!(read, Ok((_, None)));
            let sample =
                read.map_or_else(Sample::Failed, |(node, seen)| self.judge(run, node, seen, began_ms));
            run.record.lock().count(workload, began_ms, &sample);
            if !(is_miss && run.plan.workloads[workload].fills_misses) {
                return;
            }
            (action, began_ms) = (Action::Write, run.now_ms());
        }
        let written = self.write(run, action).await;
        let sample =
            written.map_or_else(Sample::Failed, |()| Sample::Write { took_ms: run.now_ms() - began_ms });
        run.record.lock().count(workload, began_ms, &sample);
    }

    /// Chooses a node as a load balancer would that follows `/readyz`, unless the client cannot fail over.
    fn connect(&mut self, run: &Run, workload: &Workload) -> Result<(usize, Port), String> {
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

    fn timeout(&self, workload: &Workload) -> Duration {
        if self.is_own { OWN_TIMEOUT } else { workload.timeout }
    }

    /// Returns the node that answered, and the number in its value.
    pub(super) async fn read(&mut self, run: &Run) -> Result<(usize, Option<u64>), String> {
        let workload = &run.plan.workloads[self.key.workload];
        let (node, port) = self.connect(run, workload)?;
        let commands =
            request::encode(workload, Action::Read, (&run.plan.key_name(self.key), self.field), &[]);
        match request::send(port, &commands, self.timeout(workload)).await {
            Ok(Reply::Value(value)) => Ok((node, request::number_in(workload, &value))),
            Ok(Reply::Nothing | Reply::Done) => Ok((node, None)),
            Err(reason) => {
                run.record.lock().events.add(self.key, node, run.now_ms(), EventKind::Failed);
                Err(reason)
            }
        }
    }

    fn judge(&self, run: &Run, node: usize, seen: Option<u64>, began_ms: u64) -> Sample {
        let (mut record, now_ms) = (run.record.lock(), run.now_ms());
        let stale_ms = match run.plan.workloads[self.key.workload].kind {
            // In a full cache, any read may miss.
            _ if seen.is_none() && record.has_evicted => None,
            ValueKind::Counter => record.key(self.key).counter_staleness(seen.unwrap_or(0), began_ms),
            _ => Some(record.key(self.key).staleness(self.field, seen, (began_ms, now_ms))),
        };
        let value = Value { field: self.field, number: seen };
        record.events.add(self.key, node, now_ms, EventKind::Read { value, stale_ms: stale_ms.unwrap_or(0) });
        Sample::Read { took_ms: now_ms - began_ms, is_hit: seen.is_some(), stale_ms }
    }

    async fn write(&mut self, run: &Run, action: Action) -> Result<(), String> {
        let (key, field, workload) = (self.key, self.field, &run.plan.workloads[self.key.workload]);
        let (node, port) = self.connect(run, workload)?;
        let number = (workload.kind != ValueKind::Counter)
            .then(|| run.record.lock().key(key).begin(field, action == Action::Delete, run.now_ms()));
        let value = number.map(|number| request::value(workload, number, &mut self.rng)).unwrap_or_default();
        let commands = request::encode(workload, action, (&run.plan.key_name(key), field), &value);
        let reply = request::send(port, &commands, self.timeout(workload)).await;
        // `HDEL` removes only a field that it finds. `DEL` counts whatever it replies.
        let removes_field = action == Action::Delete && workload.kind == ValueKind::Hash;
        let has_written = reply.is_ok() && !(removes_field && matches!(reply, Ok(Reply::Nothing)));
        let (mut record, now_ms) = (run.record.lock(), run.now_ms());
        match number {
            Some(number) => record.key(key).end(field, number, has_written, now_ms),
            None if has_written => record.key(key).acknowledge_increment(now_ms),
            None => {}
        }
        reply.map(drop).inspect_err(|_| record.events.add(key, node, now_ms, EventKind::Failed))
    }
}
