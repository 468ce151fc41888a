//! Clients of locks, elections, registers and strong keys.

mod guards;
mod strong_keys;

use crate::check::linearizable::Histories;
use crate::check::locks::{Broken, LockModel, check_order};
use crate::harness::prelude::*;
use guards::{Locker, PLAIN_PREFIX};
use strong_keys::{Appended, StrongKeyUser};

/// How long the group of a healed cluster may take to recover, including its quarantine.
const RECOVERY_BOUND: Duration = Duration::from_secs(45);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(150);

/// The outcomes of operations on locks and strong keys.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LockTally {
    /// Locks that were granted.
    pub grants: u64,
    /// Guards that were lost before their release.
    pub lost: u64,
    /// Requests that were refused as deadlocks.
    pub deadlocks: u64,
    /// Confirmed changes of strong keys.
    pub commits: u64,
    /// Changes of strong keys with an unknown outcome.
    pub unconfirmed: u64,
    /// The highest number of recoveries of one group.
    pub recoveries: u64,
    /// The highest number of incomplete recoveries of one group.
    pub incomplete_recoveries: u64,
}

/// The state that all clients share.
#[derive(Default)]
struct Records {
    model: LockModel,
    histories: Histories,
    appended: Appended,
    /// The words whose `APPEND` was refused.
    refused: BTreeSet<String>,
    tally: LockTally,
    /// The source of unique numbers.
    counter: u64,
}

#[derive(Clone)]
struct Context {
    cluster: Cluster,
    records: Arc<Mutex<Records>>,
}

impl Context {
    fn check(&self, checked: Result<(), Broken>) {
        if let Err((rule, detail)) = checked {
            self.cluster.violation(rule, detail);
        }
    }

    fn unique(&self) -> u64 {
        let mut records = self.records.lock();
        records.counter += 1;
        records.counter
    }

    /// Waits a little, and returns the cache of some running node.
    async fn next_cache(&self, rng: &mut SmallRng, pause_ms_max: u64) -> Cache {
        loop {
            if let Some(cache) =
                self.cluster.endpoints().choose(rng).and_then(|node| self.cluster.cache(*node))
            {
                sleep(rng.millis(1..=pause_ms_max)).await;
                return cache;
            }
            sleep(SAMPLE_INTERVAL).await;
        }
    }

    async fn compare_voters(self) {
        loop {
            for engine in self.cluster.engines() {
                let mut records = self.records.lock();
                if let Some((position, token)) = engine.last_applied_lock_entry() {
                    self.check(records.model.applied(position, token));
                }
                if let Some(status) = engine.lock_status() {
                    let tally = &mut records.tally;
                    tally.recoveries = tally.recoveries.max(status.generation.saturating_sub(1));
                    tally.incomplete_recoveries =
                        tally.incomplete_recoveries.max(status.incomplete_recoveries);
                }
            }
            sleep(SAMPLE_INTERVAL).await;
        }
    }

    async fn watch_queues(self, mut rng: SmallRng) {
        loop {
            let list = self.next_cache(&mut rng, 500).await.engine().list_locks().await.unwrap_or_default();
            let plain = list.locks.iter().filter(|lock| lock.name.starts_with(PLAIN_PREFIX));
            plain.for_each(|lock| self.check(check_order(lock)));
        }
    }
}

/// A set of running clients. The cluster must [use locks](Cluster::use_locks).
pub(crate) struct LockClients {
    context: Context,
    tasks: Vec<JoinHandle<()>>,
}

impl LockClients {
    /// Starts `count` clients of locks and as many of strong keys. Their first requests race to found the group.
    pub(crate) fn start(cluster: &Cluster, count: usize) -> Self {
        let context = Context { cluster: cluster.clone(), records: Arc::default() };
        let rng = |purpose: &str, number: usize| cluster.world().rng(&format!("{purpose} {number}"));
        let mut tasks = vec![
            tokio::spawn(context.clone().compare_voters()),
            tokio::spawn(context.clone().watch_queues(rng("queues", 0))),
        ];
        for number in 0..count {
            tasks.push(tokio::spawn(Locker { context: context.clone(), rng: rng("locker", number) }.work()));
            tasks.push(tokio::spawn(StrongKeyUser::work(context.clone(), rng("strong keys", number))));
        }
        Self { context, tasks }
    }

    /// Checks that every running node soon gets the locks that the clients compete for. Call it on a healed cluster.
    pub(crate) async fn check_progress(&self) {
        let (cluster, deadline) = (&self.context.cluster, Instant::now() + RECOVERY_BOUND + LEASE_LIMIT);
        for (node, cache) in
            cluster.all_running().into_iter().filter_map(|node| Some((node, cluster.cache(node)?)))
        {
            let attempt = async || {
                let guard = cache.lock(format!("{PLAIN_PREFIX}0")).wait(RECOVERY_BOUND).await?;
                let register = cache.register(format!("progress of {node}"));
                register
                    .compare_and_set(register.get().await?.version, "done")
                    .await?
                    .ok_or(LockError::Contended)?;
                guard.release().await
            };
            while let Err(error) = attempt().await {
                if Instant::now() >= deadline {
                    let detail = format!("{}: {error}; {:?}", node_name(node), cache.engine().lock_status());
                    return cluster.violation("a healed cluster grants locks", detail);
                }
                sleep(SAMPLE_INTERVAL).await;
            }
        }
    }

    pub(crate) fn tally(&self) -> LockTally {
        self.context.records.lock().tally
    }

    /// Stops the clients, and checks the histories of the strong keys.
    pub(crate) async fn stop(self) -> LockTally {
        abort_tasks(self.tasks).await;
        let records = self.context.records.lock();
        if let Some(detail) = records.histories.violation() {
            self.context.cluster.violation("strong keys are linearizable", detail);
        }
        records.tally
    }
}
