//! Callers load missing values from a changing source, and delete the cached value after each change. No
//! outdated value may remain, and only one caller may load a key at a time.

use std::future::ready;

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "loading",
    summary: "callers load values that change at their source, while nodes with skewed clocks are \
              partitioned and crash",
    evidence: &[
        Evidence::new("a load", |report| report.figures.loads > 0),
        Evidence::new("a load that was overtaken", |report| report.figures.loads_overtaken > 0),
        Evidence::new("a stale value that was served", |report| report.figures.stale_values > 0),
    ],
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes))).down_to(3)
};

const KEYS: usize = 5;
/// A key that never changes, has a short TTL and whose loads never fail, so that nothing excuses a second
/// concurrent load.
const STEADY_KEY: usize = 0;
const CLIENTS: usize = 8;
/// Time after a fault until the nodes have reconnected and agree on the member that grants loads.
const SETTLED_AFTER: Duration = Duration::from_secs(15);
/// Time until a change has reached the member that grants loads, even if it has to be resent.
const HEARD_AFTER: Duration = Duration::from_secs(3);
/// Maximum time that a reader may wait, even if nodes disagree on the member that grants loads.
const ANSWER_BOUND: Duration = Duration::from_secs(30);
/// Maximum time until all nodes serve the same values.
const SPREAD_BOUND: Duration = Duration::from_secs(60);
/// Maximum time that a reader may wait for a crashed node once all nodes suspect it.
const TAKEOVER_BOUND: Duration = Duration::from_secs(2);
/// A TTL that does not expire during a run.
const LASTING: Duration = Duration::from_secs(3_600);

/// The simulated source of values.
#[derive(Default)]
struct Source {
    versions: BTreeMap<usize, u64>,
    /// The key and start time of each load in progress.
    under_way: BTreeMap<u64, (usize, Instant)>,
    /// When a change of each key last began or completed.
    changed: BTreeMap<usize, Instant>,
    /// Whether a node has crashed. The member that grants loads then changes more than once.
    lost: bool,
    /// Whether newly loaded values outlast the run, so that an outdated value cannot disappear by expiring.
    lasts: bool,
    /// Whether the clients should stop.
    ends: bool,
    loads: u64,
    overtaken: u64,
}

#[derive(Clone)]
struct Loader {
    cluster: Cluster,
    source: Arc<Mutex<Source>>,
}

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let cluster = start_skewed(&world, nodes, &mut rng).await;
    // Wait a moment, because a node treats entries as dead that it collected while it was still alone.
    sleep(Duration::from_secs(2)).await;
    draw_links(&world);
    let client = Loader { cluster: cluster.clone(), source: Arc::default() };
    let spawn = |number| tokio::spawn(client.clone().work(world.rng(&format!("client {number}"))));
    let clients = Vec::from_iter((0..CLIENTS).map(spawn));
    // A crashed node may lose the delete that marks a value as outdated.
    let crashes = rng.random_ratio(1, 3);
    world.parameter("crashes", crashes);
    for _ in 0..rng.random_range(1..=3) {
        pass(&cluster, rng.millis(500..20_000)).await;
        if crashes {
            client.source.lock().lost = true;
            crash_one(&cluster, &mut rng).await;
        } else {
            cut_for_a_while(&cluster, &mut rng, Duration::from_secs(20)).await;
        }
    }
    pass(&cluster, rng.millis(500..20_000)).await;
    if !crashes {
        // End with a partition, so that the last operations of both sides are merged and no later write masks
        // the result.
        let shuffled = shuffled_nodes(&cluster, &mut rng);
        let (left, right) = shuffled.split_at(nodes / 2);
        cluster.cut(Cut::BothWays, left, right);
        client.source.lock().lasts = true;
        pass(&cluster, rng.millis(1_000..8_000)).await;
    }
    client.source.lock().ends = true;
    await_tasks(clients).await;
    cluster.heal();
    if !crashes {
        let rule = "a value loaded before a delete is not kept";
        eventually(&cluster, rule, SPREAD_BOUND, || client.old_value()).await;
    }
    eventually(&cluster, "loaded values are cached", SPREAD_BOUND, || client.not_kept()).await;
    // A node that has not reconnected yet would lose its only reachable owner in the next partition.
    pass(&cluster, SPREAD_BOUND).await;
    client.ask_while_views_differ().await;
    let Source { loads, overtaken: loads_overtaken, .. } = *client.source.lock();
    let stale_values = cluster.caches().map(|cache| cache.namespace(LOADED_PREFIX).stats().stale).sum();
    // With one owner, the keys of a crashed node cannot be read at all.
    if cluster.owners() > 1 {
        client.crash_during_loads().await;
    }
    Figures { loads, loads_overtaken, stale_values, ..end(&cluster).await }
}

fn name(key: usize) -> String {
    format!("{LOADED_PREFIX}{key}")
}

/// Returns the source version that a value was loaded from.
fn version(value: &[u8]) -> u64 {
    let text = String::from_utf8_lossy(value);
    text.split(' ').nth(2).and_then(|version| version.parse().ok()).unwrap_or(0)
}

impl Loader {
    async fn work(self, mut rng: SmallRng) {
        while !self.source.lock().ends {
            sleep(rng.millis(1..400)).await;
            let key = rng.random_range(0..KEYS);
            let Some(&node) = self.cluster.running().choose(&mut rng) else { continue };
            let Some(cache) = self.cluster.cache(node) else { continue };
            let least = if key != STEADY_KEY && rng.random_ratio(1, 4) {
                self.change(&cache, key).await
            } else {
                None
            };
            let got = self.get(&cache, key, &mut rng).await;
            if let (Some(least), Some(value)) = (least, got)
                && version(&value) < least
            {
                let detail = format!("{} at {}: {value:?}, not version {least}", name(key), node_name(node));
                self.cluster.violation("a read after a delete returns no older value", detail);
            }
        }
    }

    /// Changes a value at its source and then deletes the cached value. Returns the new version if the delete
    /// succeeded.
    async fn change(&self, cache: &Cache, key: usize) -> Option<u64> {
        let version = {
            let mut source = self.source.lock();
            source.changed.insert(key, Instant::now());
            let version = source.versions.entry(key).or_default();
            *version += 1;
            *version
        };
        let mut deleted = cache.delete(name(key)).await;
        // A client that changes the source must retry until the cache has accepted the delete.
        while deleted.is_err() && deleted != Err(CacheError::Closed) {
            sleep(Duration::from_millis(50)).await;
            deleted = cache.delete(name(key)).await;
        }
        self.source.lock().changed.insert(key, Instant::now());
        deleted.ok().map(|_| version)
    }

    async fn get(&self, cache: &Cache, key: usize, rng: &mut SmallRng) -> Option<Bytes> {
        let pauses = [0, 1].map(|_| rng.millis(0..300));
        let (fails, ttl) = (rng.random_ratio(1, 5), rng.millis(200..5_000));
        let (fails, ttl) = if key == STEADY_KEY { (false, ttl / 10) } else { (fails, ttl) };
        let ttl = if self.source.lock().lasts { LASTING } else { ttl };
        let load = async || {
            let number = self.begin(key);
            sleep(pauses[0]).await;
            let version = self.source.lock().versions.get(&key).copied().unwrap_or(0);
            sleep(pauses[1]).await;
            let value =
                issue(&self.cluster, name(key), format!("{} version {version} load {number}", name(key)));
            let mut source = self.source.lock();
            source.under_way.remove(&number);
            source.overtaken += u64::from(source.versions.get(&key).is_some_and(|now| *now > version));
            if fails { Err("the source is down") } else { Ok(Loaded::from(value).ttl(ttl)) }
        };
        let got = timeout(ANSWER_BOUND, cache.get_with(name(key), load)).await;
        require(&self.cluster, got.is_ok(), "every load request is answered", || {
            format!("{} at {}: not within {ANSWER_BOUND:?}", name(key), cache.engine().node())
        });
        got.ok()?.ok()?
    }

    /// Records the start of a load. No other load of the key may be in progress, unless the key changed
    /// shortly before or since that load began, or the cluster was not healthy.
    fn begin(&self, key: usize) -> u64 {
        let mut source = self.source.lock();
        source.loads += 1;
        let number = source.loads;
        let calm_since = self.cluster.world().network().calm_since();
        // Lost packets alone may make a node ask another member.
        let calm_since = calm_since.and(calm_since.max(self.cluster.ledger().lock().granter_silent));
        let was_calm = |since: Instant| {
            !source.lost && calm_since.is_some_and(|calm_since| calm_since + SETTLED_AFTER < since)
        };
        let is_changed =
            |since: Instant| source.changed.get(&key).is_some_and(|changed| *changed + HEARD_AFTER >= since);
        let mut others = source.under_way.values().filter(|(other, _)| *other == key);
        let other = others.find(|(_, since)| was_calm(*since) && !is_changed(*since));
        if let Some((_, since)) = other {
            let detail = format!("{}: another load has run for {:?}", name(key), since.elapsed());
            self.cluster.violation("only one load of a key runs at a time", detail);
        }
        source.under_way.insert(number, (key, Instant::now()));
        number
    }

    /// Reads a key that never changes, with a load that never fails.
    async fn get_lasting(&self, cache: &Cache, key: usize) -> Result<Option<Bytes>, CacheError> {
        let value = issue(&self.cluster, name(key), format!("{} for good", name(key)));
        cache.get_with(name(key), async || Ok::<_, &str>(Loaded::from(value.clone()).ttl(LASTING))).await
    }

    /// Reports if a node does not serve a value that another node has loaded. A cache that keeps nothing
    /// would pass every other check.
    async fn not_kept(&self) -> Option<String> {
        let (loader, reader) = (self.cluster.cache(0)?, self.cluster.cache(1)?);
        let (loaded, shown) = (self.get_lasting(&loader, KEYS).await, reader.get(name(KEYS)).await);
        let is_kept = matches!(loaded, Ok(Some(_))) && shown == loaded;
        (!is_kept).then(|| format!("{}: {loaded:?} was loaded, but {shown:?} is returned", name(KEYS)))
    }

    /// Partitions two nodes from each other only, so that nodes disagree on the member that grants loads.
    /// Every reader must still get its value.
    async fn ask_while_views_differ(&self) {
        self.cluster.cut(Cut::BothWays, &[0], &[1]);
        let mut reads = JoinSet::new();
        for key in KEYS + 1..=3 * KEYS {
            for cache in self.cluster.caches() {
                let client = self.clone();
                reads.spawn(async move {
                    let got = timeout(ANSWER_BOUND, client.get_lasting(&cache, key)).await;
                    if !matches!(got, Ok(Ok(Some(_)))) {
                        let detail = format!("{} at {}: {got:?}", name(key), cache.engine().node());
                        client.cluster.violation("every load request is answered", detail);
                    }
                });
            }
            sleep(Duration::from_millis(700)).await;
        }
        reads.join_all().await;
        self.cluster.join_sides();
    }

    /// Crashes a node that runs some loads, and has granted the leases of others. No reader may wait for it once
    /// it is suspect, although its connections and leases take much longer to time out.
    async fn crash_during_loads(&self) {
        const RULE: &str = "no reader waits for a suspect node";
        sleep(SETTLED_AFTER).await;
        let victim = self.cluster.len() - 1;
        let (Some(doomed), Some(survivor)) = (self.cluster.cache(victim), self.cluster.cache(0)) else {
            return;
        };
        let (abandoned, slow) = (3 * KEYS + 1..=5 * KEYS, 5 * KEYS + 1..=7 * KEYS);
        let (mut endless, mut reads) = (JoinSet::new(), JoinSet::new());
        for key in abandoned.clone() {
            let cache = doomed.clone();
            endless
                .spawn(async move { cache.get_or_compute(name(key), std::future::pending::<Bytes>).await });
        }
        for key in slow {
            let (cache, value) =
                (survivor.clone(), issue(&self.cluster, name(key), format!("{} late", name(key))));
            let load = async move || {
                sleep(Duration::from_secs(2)).await;
                value
            };
            reads.spawn(async move { cache.get_or_compute(name(key), load).await });
        }
        sleep(Duration::from_secs(1)).await;
        self.cluster.crash(victim);
        drop(endless);
        let caches = Vec::from_iter(self.cluster.caches());
        for key in abandoned {
            for cache in &caches {
                let (client, cache) = (self.clone(), cache.clone());
                reads.spawn(async move { client.get_lasting(&cache, key).await });
            }
        }
        let trusts = |cache: &&Cache| {
            let mut members = cache.engine().members().into_iter();
            members
                .any(|member| member.node == *doomed.engine().node() && member.state == MemberState::Healthy)
        };
        let trusting = || caches.iter().find(trusts).map(|cache| format!("not at {}", cache.engine().node()));
        eventually(&self.cluster, "a crashed node is suspected", ANSWER_BOUND, || ready(trusting())).await;
        match timeout(TAKEOVER_BOUND, reads.join_all()).await {
            Ok(replies) if replies.iter().all(|reply| matches!(reply, Ok(Some(_)))) => {}
            replies => self.cluster.violation(RULE, format!("{}: {replies:?}", node_name(victim))),
        }
    }

    /// Describes a value that a node serves although it is older than the source.
    async fn old_value(&self) -> Option<String> {
        for node in self.cluster.running() {
            for key in 0..KEYS {
                let Some(cache) = self.cluster.cache(node) else { continue };
                let latest = self.source.lock().versions.get(&key).copied().unwrap_or(0);
                if let Ok(Some(value)) = cache.get(name(key)).await
                    && version(&value) < latest
                {
                    let place = node_name(node);
                    return Some(format!("{} at {place}: {value:?}, not version {latest}", name(key)));
                }
            }
        }
        None
    }
}
