//! One run of a scenario: forms the cluster, loads it, and measures the clients while the faults occur.

mod audit;
mod clients;
mod faults;
mod fleet;
mod history;
mod loads;
mod locks;
mod operator;
mod queues;
mod record;
mod request;
mod sampling;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use self::faults::Injector;
use self::fleet::Fleet;
use self::record::Record;
use super::answers::Measured;
use super::plan::{KeyId, StudyPlan};
use super::tally::{ClusterTally, Counted, Sample, Tally};
use super::timeline::Timeline;
use super::{Histories, Progress};
use crate::runner::World;

/// The number of intervals that a long run is divided into. An interval lasts a whole number of seconds.
const INTERVALS: u64 = 120;
/// An interval with fewer requests says too little to count as the lowest.
const INTERVAL_REQUESTS_MIN: u64 = 10;

/// What the tasks of a run share.
struct Run {
    world: World,
    plan: Arc<StudyPlan>,
    fleet: Fleet,
    record: Arc<Mutex<Record>>,
}

impl Run {
    /// Returns the milliseconds since the first node started.
    fn now_ms(&self) -> u64 {
        self.world.trace().elapsed_ms()
    }

    /// Counts an event for the workload of `key`, unless the measurement has yet to begin.
    fn count(&self, key: KeyId, event: Counted) {
        self.record.lock().count(key.workload, self.now_ms(), &Sample::Counted(event));
    }

    /// Adds a sentence to the output.
    fn remark(&self, remark: String) {
        self.record.lock().remarks.push(remark);
    }

    /// Returns whether the keys of a workload belong to a strong namespace.
    fn is_strong(&self, workload: usize) -> bool {
        let key = self.plan.key_name(KeyId { workload, number: 0 });
        self.fleet.each(|_, node| node.engine().is_strong(key.as_bytes())).contains(&true)
    }
}

/// Runs the scenario. Returns `None`, after reporting why, if the cluster never became ready.
pub(super) async fn run(
    world: World,
    plan: Arc<StudyPlan>,
    histories: Histories,
    progress: Progress,
) -> Option<Measured> {
    let record = Arc::new(Mutex::new(Record::new(plan.clone(), &histories)));
    let fleet = Fleet::new(world.clone(), plan.clone(), record.clone());
    let run = Arc::new(Run { world, plan: plan.clone(), fleet, record });
    let injector = Injector::new(&run);
    run.fleet.start_first_nodes().await;
    if let Err(obstacle) = audit::converge(&run, Instant::now()).await {
        let detail = format!("{obstacle}: check that the links let the nodes communicate");
        run.world.violation("the cluster forms", detail);
        return None;
    }
    clients::preload(&run).await;
    // The measurement begins even if slow links keep the keys from spreading. Their reads then count as stale.
    let _ = audit::converge(&run, Instant::now()).await;

    let (start, interval) =
        (Instant::now() + plan.warmup, Duration::from_secs(plan.duration.as_secs().div_ceil(INTERVALS)));
    let end = start + plan.duration;
    run.record.lock().measure_from(run.now_ms() + plan.warmup.as_millis() as u64, interval);
    let conflicts_before = async {
        sleep_until(start).await;
        run.fleet.conflicts()
    };
    let faults_and_recovery = async {
        let faults = injector.inject(start).await;
        if plan.faults.is_empty() && plan.nodes.iter().all(|node| node.joins_at.is_none()) {
            sleep_until(end).await;
        }
        (faults, audit::converge(&run, end).await)
    };
    let (conflicts_before, (), (lanes, samples), (faults, mut converged_after)) = tokio::join!(
        conflicts_before,
        clients::run(&run, end),
        sampling::watch(&run, start, interval, &progress),
        faults_and_recovery,
    );
    // The last requests may still be on their way.
    if converged_after.is_ok()
        && let Err(obstacle) = audit::converge(&run, Instant::now()).await
    {
        converged_after = Err(obstacle);
    }
    if let Err(obstacle) = &converged_after {
        run.remark(format!("The cluster did not converge: {obstacle}."));
    }
    if let Err(reason) = audit::find_lost_writes(&run, u64::MAX).await {
        run.world.violation("lost writes can be counted", format!("strong keys stay unreadable: {reason}"));
    }
    if let Err(reason) = queues::audit(&run).await {
        run.world.violation("lost jobs can be counted", format!("a queue stays unreadable: {reason}"));
    }

    let conflicts = run.fleet.conflicts() - conflicts_before;
    let mut record = run.record.lock();
    let mut intervals = samples;
    intervals.iter_mut().zip(record.intervals.drain(..)).for_each(|(interval, tally)| interval.tally = tally);
    let lowest = |figure: fn(&Tally) -> Option<f64>, count: fn(&Tally) -> u64| {
        let tallies = intervals.iter().map(|interval| &interval.tally);
        tallies
            .filter(|tally| count(tally) >= INTERVAL_REQUESTS_MIN)
            .filter_map(figure)
            .min_by(f64::total_cmp)
    };
    let cluster = ClusterTally {
        conflicts,
        evictions: record.evictions,
        rollout_ms: record.rollout_ms,
        converged_after_ms: converged_after.as_ref().ok().map(|time| time.as_millis() as u64),
        bytes_between_zones: intervals.iter().map(|interval| interval.bytes_between_zones).sum(),
        availability_lowest: lowest(Tally::availability, Tally::requests),
        hit_ratio_lowest: lowest(Tally::hit_ratio, |tally| tally.reads.count()),
    };
    let (clients, workloads) = record.take_tallies();
    let interval_ms = interval.as_millis() as u64;
    let timeline = Timeline { interval_ms, intervals, lanes, faults, histories: record.histories() };
    Some(Measured { clients, workloads, cluster, remarks: std::mem::take(&mut record.remarks), timeline })
}
