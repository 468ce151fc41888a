//! Of three owners, one never received a write, one loses it in a crash or by eviction, and the third holds
//! the only copy but is unreachable.

use rumour::placement::RingEpoch;

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "last-copy",
    summary: "the only owner that holds a quorum write is isolated while slots move: no read reports the \
              key as missing",
    evidence: &[QUORUM_WRITE, NO_QUORUM, MOVED_SLOTS],
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes)))
};

pub(super) const EVICTED: Scenario = Scenario {
    name: "evicted-copy",
    summary: "all owners but one have evicted a quorum write, and that one is isolated: reads return the \
              whole value or miss",
    evidence: &[EVICTION, QUORUM_READ],
    ..Scenario::on(3, |world, nodes| Box::pin(evicted_script(world, nodes)))
};

/// The keys are numerous and large enough that handing them over takes longer than agreeing on the
/// membership.
const KEYS: usize = 40;
const VALUE_BYTES: usize = 60_000;
/// Maximum time for the cluster to agree on a new configuration.
const CHANGE_BOUND: Duration = Duration::from_secs(20);

/// A set that is evicted while it holds its first member, and then receives another.
const SET: &str = "+copied-set";
const FIRST: &str = "first";

type Written = BTreeMap<String, Bytes>;

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    // A long sync interval keeps sync from repairing the missing entries.
    let tuning = Tuning { sync_interval: Duration::from_secs(60), ..Tuning::default() };
    let cluster = draw_cluster_tuned(&world, nodes, &tuning);
    start_counting(&cluster).await;
    // No packet loss, which would only slow the run down.
    let latency_ms = rng.random_range(20..=80);
    world.network().set_faults(LinkFaults::latency(latency_ms));
    let shuffled = shuffled_nodes(&cluster, &mut rng);
    let (ignorant, holders) = shuffled.split_at((nodes - 1) / 2);
    let holder = holders[0];
    let mut tally = QuorumTally::default();

    cluster.cut(Cut::BothWays, ignorant, holders);
    let written = write(&cluster, holder, &mut tally).await;
    cluster.join_sides();
    sleep(rng.millis(0..500)).await;
    // Fewer than half of the nodes crash. Each crashes when the previous one has rejoined but still lacks
    // nearly all data.
    for (lost, forgetful) in holders[1..].iter().take((nodes - 1) / 2).enumerate() {
        if lost > 0 {
            cluster.isolate(holder);
        }
        let before = latest(&cluster);
        cluster.crash(*forgetful);
        sleep(rng.millis(0..100)).await;
        let change = poll_until(CHANGE_BOUND, Duration::from_millis(1), || latest(&cluster) > before);
        let changed = tokio::join!(start(&cluster, *forgetful), change).1;
        if !changed {
            break;
        }
    }
    let until = Instant::now() + Duration::from_secs(rng.random_range(10..30));
    while Instant::now() < until {
        check(&cluster, &written, &mut tally).await;
        sleep(Duration::from_secs(1)).await;
    }
    cluster.join_sides();
    all_resumed(&cluster, &cluster.running()).await;
    let refused = tally.refused;
    check(&cluster, &written, &mut tally).await;
    let rule = "healthy nodes reach quorums";
    ensure!(&cluster, tally.refused <= refused, rule, "{} reads", tally.refused - refused);
    let configurations = latest(&cluster).map_or(0, |latest| latest.number);
    Figures { quorum: tally, configurations, ..end(&cluster).await }
}

async fn evicted_script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let cluster = draw_cluster(&world, nodes);
    let all = shuffled_nodes(&cluster, &mut rng);
    let (ignorant, holders) = all.split_at((nodes - 1) / 2);
    for small in &holders[1..] {
        let bytes = Some((VALUE_BYTES * rng.random_range(KEYS / 4..KEYS)) as u64);
        cluster.limit_memory(*small, MemoryLimit { bytes, policy: EvictionPolicy::AllKeysLru });
    }
    start_counting(&cluster).await;
    let mut quorum = QuorumTally::default();
    let all_had_first = add(&cluster, holders[0], FIRST, Consistency::All).await;
    cluster.cut(Cut::BothWays, ignorant, holders);
    let written = write(&cluster, holders[0], &mut quorum).await;
    if all_had_first {
        check_delta(&cluster, holders).await;
    }
    cluster.join_sides();
    cluster.isolate(holders[0]);
    sleep(rng.millis(0..15_000)).await;
    check(&cluster, &written, &mut quorum).await;
    cluster.join_sides();
    sleep(rng.millis(0..5_000)).await;
    check(&cluster, &written, &mut quorum).await;
    Figures { quorum, ..end(&cluster).await }
}

/// Adds a member to the set on a node. Returns whether the write was acknowledged at `level`.
async fn add(cluster: &Cluster, node: usize, member: &str, level: Consistency) -> bool {
    let Some(cache) = cluster.cache(node) else { return false };
    cache.with(level).set_of(SET).insert(member).await.is_ok()
}

/// Adds a member on the first of these nodes, and checks that the nodes that evicted the set do not mistake
/// the delta for the whole set.
async fn check_delta(cluster: &Cluster, holders: &[usize]) {
    sleep(Duration::from_millis(100)).await;
    add(cluster, holders[0], "second", Consistency::One).await;
    sleep(Duration::from_millis(100)).await;
    for cache in holders.iter().filter_map(|node| cluster.cache(*node)) {
        if let Ok(members) = cache.set_of(SET).members().await
            && !members.is_empty()
            && !members.iter().any(|member| member == FIRST)
        {
            let detail = format!("{SET} at {}: {members:?}", cache.engine().node());
            cluster.violation("a key refetched after eviction is complete", detail);
        }
    }
}

/// Returns the epoch of the latest configuration on any running node.
fn latest(cluster: &Cluster) -> Option<RingEpoch> {
    cluster.engines().filter_map(|engine| Some(engine.configuration()?.epoch())).max()
}

/// Writes all keys concurrently on a node. Returns the writes that a quorum acknowledged.
async fn write(cluster: &Cluster, node: usize, tally: &mut QuorumTally) -> Written {
    let mut writes = JoinSet::new();
    for number in 0..KEYS {
        let Some(cache) = cluster.cache(node) else { break };
        let key = format!("copied-{number}");
        let value = issue(cluster, &key, format!("{number:.<VALUE_BYTES$}"));
        writes.spawn(async move {
            let written = cache.with(Consistency::Quorum).set(key.clone(), value.clone()).await;
            (key, value, written)
        });
    }
    let mut acknowledged = Written::new();
    while let Some(Ok((key, value, written))) = writes.join_next().await {
        if tally.ended(&written) {
            acknowledged.insert(key, value);
        }
    }
    acknowledged
}

/// Reads all written keys with a quorum on every node, and checks the reads that succeed.
async fn check(cluster: &Cluster, written: &Written, tally: &mut QuorumTally) {
    for node in cluster.running() {
        let Some(cache) = cluster.quorum_cache(node) else { continue };
        let mut reads = JoinSet::new();
        for (key, value) in written.clone() {
            let cache = cache.clone();
            reads.spawn(async move { (cache.get(key.clone()).await, key, value) });
        }
        while let Some(Ok((read, key, value))) = reads.join_next().await {
            match read {
                Ok(shown) if shown.as_ref() == Some(&value) => tally.reads += 1,
                Ok(None) if cluster.ledger().lock().was_evicted(key.as_bytes()) => tally.reads += 1,
                Ok(shown) => {
                    let bytes = shown.as_ref().map_or(0, Bytes::len);
                    let detail = format!("{key} at {}: {bytes} bytes returned", node_name(node));
                    cluster.violation("quorum reads see acknowledged quorum writes", detail);
                }
                Err(_) => tally.refused += 1,
            }
        }
    }
}
