//! One owner is silent for some seconds while the others evict keys that are in use. The silent owner's writes cannot be
//! confirmed, which must not make the others drop copies that have them.

use super::*;

pub(in crate::scenario) const SILENT_OWNER: Scenario = Scenario {
    name: "silent-owner",
    summary: "a roomy owner is silent while a small one evicts busy collections: none starts empty",
    evidence: &[EVICTION],
    ..Scenario::on(3, |world, _| {
        let mut rng = world.rng("limits");
        let limits = [rng.random_range(5..50) * MEGABYTE, rng.random_range(100_000..200_000), 50 * MEGABYTE];
        play(cluster_with(&world, limits), silent_owner)
    })
};

pub(in crate::scenario) const FLOODED_SILENCE: Scenario = Scenario {
    name: "flooded-silence",
    summary: "in a flood, one node restarts and later one is silent: the counters in use keep their counts",
    evidence: &[EVICTION],
    ..Scenario::on(3, |world, _| {
        let cluster = cluster_with(&world, [FLOODED_BYTES; 3]);
        let has_disk = world.rng("disk").random();
        world.parameter("disk", has_disk);
        if has_disk {
            cluster.configure(move |node, builder| {
                let disk = SimDisk::new(world.rng(&format!("disk {node}")), DISK_LATENCY_MS_MAX);
                builder.disk(DiskSettings::in_storage(Arc::new(disk)))
            });
        }
        play(cluster, flooded_silence)
    })
};

const MEGABYTE: u64 = 1_000_000;
const FLOODED_BYTES: u64 = 400_000;
const DISK_LATENCY_MS_MAX: u64 = 5;
/// The first value of each count. One that was reset does not reach it again.
const START: i64 = 1_000_000;
const PAYLOAD_BYTES: usize = 4_000;
const FLOOD_VALUE_BYTES: usize = 2_000;
const FLOOD_PAUSE: Duration = Duration::from_millis(5);
/// Time in which the debts of a silence are paid.
const AFTERMATH: Duration = Duration::from_secs(12);

/// The keys in use, and the clients that update them in turn.
struct Load {
    keys: usize,
    /// The time between two updates of one key.
    period: Duration,
    has_hashes: bool,
    /// The node that clients do not use.
    avoided: Cell<Option<usize>>,
    is_over: Cell<bool>,
}

fn cluster_with(world: &World, limits: [u64; 3]) -> Cluster {
    let cluster = Cluster::new(world.clone(), limits.len(), Tuning::default(), Writers::Anyone);
    for (node, bytes) in limits.into_iter().enumerate() {
        cluster.limit_memory(node, MemoryLimit { bytes: Some(bytes), policy: EvictionPolicy::AllKeysLfu });
    }
    world.parameter("limits", limits);
    cluster
}

async fn silent_owner(cluster: &Cluster) -> Result<(), Setback> {
    found(cluster, 3).await;
    let load = Load::new(80, Duration::from_secs(2), true);
    load.create_keys(&cluster.try_cache(0)?.with(Consistency::All)).await?;
    let faults = async {
        sleep(cluster.world().rng("start").millis(4_000..6_000)).await;
        load.silence(cluster, 2, true).await;
        Ok(())
    };
    load.run_during(cluster, faults).await
}

async fn flooded_silence(cluster: &Cluster) -> Result<(), Setback> {
    found(cluster, 3).await;
    let load = Load::new(40, Duration::from_millis(800), false);
    load.create_keys(&cluster.try_cache(0)?.with(Consistency::All)).await?;
    let mut rng = cluster.world().rng("victims");
    let faults = async {
        sleep(SPREAD).await;
        let restarted = rng.random_range(0..3);
        load.avoid(restarted).await;
        cluster.stop(restarted).await?;
        start(cluster, restarted).await;
        await_ready(cluster, restarted, RECOVERY_BOUND).await?;
        load.avoided.set(None);
        sleep(rng.millis(1_000..4_000)).await;
        load.silence(cluster, rng.random_range(0..3), false).await;
        Ok(())
    };
    let (outcome, ()) = tokio::join!(load.run_during(cluster, faults), load.flood(cluster));
    outcome
}

impl Load {
    fn new(keys: usize, period: Duration, has_hashes: bool) -> Self {
        Self { keys, period, has_hashes, avoided: Cell::new(None), is_over: Cell::new(false) }
    }

    fn name(number: usize) -> String {
        format!("+busy-{number}")
    }

    async fn create_keys(&self, cache: &Cache) -> Result<(), CacheError> {
        for number in 0..self.keys {
            if self.has_hashes {
                cache.map(Self::name(number)).put("payload", vec![b'.'; PAYLOAD_BYTES]).await?;
            }
            self.add(cache, number, START).await?;
        }
        Ok(())
    }

    /// Adds to a key's count. Every other hash also gains or loses a field, because a removal names no writer.
    async fn add(&self, cache: &Cache, number: usize, amount: i64) -> Result<i64, CacheError> {
        if !self.has_hashes {
            return cache.counter(Self::name(number)).add(amount).await;
        }
        let hash = cache.map(Self::name(number));
        let count = hash.add("count", amount).await?;
        match (number % 2, count % 2) {
            (0, 0) => drop(hash.put("even", "yes").await?),
            (0, _) => drop(hash.remove("even").await?),
            _ => {}
        }
        Ok(count)
    }

    fn client(&self, cluster: &Cluster, rng: &mut SmallRng) -> Result<Cache, CacheError> {
        let nodes = cluster.all_but(self.avoided.get().as_slice());
        cluster.try_cache(nodes.choose(rng).copied().unwrap_or_default())
    }

    /// Moves the clients away from a node, and lets their requests end.
    async fn avoid(&self, node: usize) {
        self.avoided.set(Some(node));
        sleep(Duration::from_millis(30)).await;
    }

    /// Pauses a node or cuts it off. If it `has_room` and runs, its clients go on, and its copies gain writes too.
    async fn silence(&self, cluster: &Cluster, node: usize, has_room: bool) {
        let mut rng = cluster.world().rng("silence");
        let (lasting, is_paused) = (rng.millis(3_000..=10_000), rng.random());
        cluster.world().parameter("silence_ms", lasting.as_millis() as u64);
        if is_paused || !has_room {
            self.avoid(node).await;
        }
        if is_paused {
            cluster.pause(node);
        } else {
            isolate(cluster, node);
        }
        sleep(lasting).await;
        reconnect(cluster, node);
        self.avoided.set(None);
        sleep(AFTERMATH).await;
    }

    async fn run_during(
        &self,
        cluster: &Cluster,
        faults: impl Future<Output = Result<(), Setback>>,
    ) -> Result<(), Setback> {
        let faults = async {
            let outcome = faults.await;
            self.is_over.set(true);
            outcome
        };
        let clients = join_all((0..self.keys).map(|number| self.keep_adding(cluster, number)));
        let (outcome, resets) = tokio::join!(faults, clients);
        let reset = resets.into_iter().filter(|was_reset| *was_reset).count();
        ensure!(
            cluster,
            reset == 0,
            "a silence resets no key in use",
            "{reset} of {} started empty",
            self.keys
        );
        outcome
    }

    /// Returns whether the key has started empty.
    async fn keep_adding(&self, cluster: &Cluster, number: usize) -> bool {
        let mut rng = cluster.world().rng(&format!("client {number}"));
        sleep(self.period.mul_f64(number as f64 / self.keys as f64)).await;
        while !self.is_over.get() {
            // A refused update changes nothing, and the client tries again in its next turn.
            if let Ok(cache) = self.client(cluster, &mut rng)
                && self.add(&cache, number, 1).await.is_ok_and(|count| count <= START)
            {
                return true;
            }
            sleep(self.period).await;
        }
        false
    }

    async fn flood(&self, cluster: &Cluster) {
        let mut rng = cluster.world().rng("flood");
        for number in (0..u64::MAX).take_while(|_| !self.is_over.get()) {
            if let Ok(cache) = self.client(cluster, &mut rng) {
                // The node may be stopping.
                let _ = cache.set(format!("flood-{number}"), vec![b'.'; FLOOD_VALUE_BYTES]).await;
            }
            sleep(FLOOD_PAUSE).await;
        }
    }
}
