//! What operations cost in a cluster in which each node owns only some keys.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "costs",
    summary: "a quorum read asks only a majority until an owner is late, and writes through a node that does \
              not own a key do not make the key grow, also in a full cluster while an owner is down",
    evidence: &[WRITE],
    ..Scenario::on(4, |world, nodes| Box::pin(script(world, nodes)))
};

const ROUNDS: u64 = 20;
/// The time in which the owners acknowledge a write, and the writer drops its copy.
const SPREAD: Duration = Duration::from_millis(200);
/// The longest time that a silent owner may delay a quorum read.
const HEDGE_BOUND: Duration = Duration::from_millis(100);
const LIMIT: MemoryLimit = MemoryLimit { bytes: Some(200_000), policy: EvictionPolicy::AllKeysLru };
/// The time after which the links to a crashed node have failed.
const DISCONNECTED: Duration = Duration::from_secs(20);

async fn script(world: World, nodes: usize) -> Figures {
    let cluster = Cluster::new(world.with_replicas(THREE_OWNERS), nodes, Tuning::default(), Writers::Anyone);
    cluster.limit_all(LIMIT);
    start_settled(&cluster).await;
    sleep(cluster.tuning().sync_interval).await;
    require_ok(&cluster, steps(&cluster).await, SERVES_CLIENTS);
    cluster.heal();
    Figures { acked_writes: ROUNDS, ..end(&cluster).await }
}

async fn steps(cluster: &Cluster) -> Result<(), CacheError> {
    let writer = cluster.world().rng("writer").random_range(0..cluster.len());
    let cache = cluster.try_cache(writer)?;
    let foreign = |kind: &str| {
        let mut keys = (0..).map(|number| format!("+{kind}-{number}"));
        keys.find(|key| !cache.engine().holds(key.as_bytes())).unwrap_or_default()
    };
    let (counter, set) = (foreign("string"), foreign("set"));
    let fetched = foreign("fetched");
    check_growth(cluster, &cache, &counter, &set, &fetched).await?;

    let requests = cluster.recall_requests();
    let read = async || cache.with(Consistency::Quorum).get(&counter).await;
    for _ in 0..ROUNDS {
        read().await?;
    }
    let sent = cluster.recall_requests() - requests;
    // The owner that executes a read asks one other owner.
    let rule = "a quorum read asks only a majority";
    ensure!(cluster, sent == ROUNDS, rule, "{ROUNDS} reads sent {sent} requests");
    for silent in (0..cluster.len()).filter(|node| *node != writer) {
        cluster.stall(silent);
        let began = Instant::now();
        let (total, waited) = (read().await?, began.elapsed());
        let is_right = total.is_some_and(|total| total == ROUNDS.to_string()) && waited < HEDGE_BOUND;
        ensure!(cluster, is_right, "one silent owner does not delay a quorum read", "{waited:?}");
        cluster.resume(silent);
        sleep(10 * SPREAD).await;
    }

    for number in 0..400 {
        cache.set(format!("filler-{number}"), vec![0; 1_000]).await?;
        sleep(SPREAD / 100).await;
    }
    cluster.crash((writer + 1) % cluster.len());
    sleep(DISCONNECTED).await;
    check_growth(cluster, &cache, &counter, &set, &fetched).await
}

async fn check_growth(
    cluster: &Cluster,
    cache: &Cache,
    counter: &str,
    set: &str,
    fetched: &str,
) -> Result<(), CacheError> {
    let bytes = |key: &str| {
        let read = |node| cluster.engine(node)?.read(key.as_bytes(), |view| Some(view?.heap_bytes()));
        cluster.running().into_iter().filter_map(read).max()
    };
    let mut sizes = Vec::new();
    for _ in 0..ROUNDS {
        cache.counter(counter.to_owned()).add(1).await?;
        cache.set_of(set.to_owned()).insert("member").await?;
        cache.set_of(set.to_owned()).insert("other").await?;
        cache.set_of(set.to_owned()).remove("member").await?;
        increment_copy(cache, fetched.as_bytes()).await?;
        sleep(SPREAD).await;
        sizes.push((bytes(counter), bytes(set), bytes(fetched)));
    }
    let rule = "writes at a non-owner leave nothing behind";
    ensure!(cluster, sizes[1] == sizes[sizes.len() - 1], rule, "the sizes were {sizes:?}");
    Ok(())
}

/// Increments a counter in a foreign copy, like a command that cannot be forwarded.
async fn increment_copy(cache: &Cache, key: &[u8]) -> Result<i64, CacheError> {
    let _pinned = cache.engine().recall([key], Access::Write).await;
    cache.engine().write(key, |counter| counter.add(1))?
}
