//! Probes of a cluster whose nodes are at their memory limit.

use super::*;

const FILLER_BYTES: usize = 1_500;
/// The number of filler values that are written at once.
const FILLERS_PER_ROUND: usize = 10;

/// Returns the number of rounds of fillers that replace the contents of every node once.
fn rounds_per_turnover(stage: &Stage) -> usize {
    let bytes = stage.setup.memory_bytes.unwrap_or(0) as usize * stage.setup.nodes;
    bytes / stage.cluster.owners().min(stage.setup.nodes) / (FILLER_BYTES * FILLERS_PER_ROUND)
}

async fn write_fillers(stage: &mut Stage, node: usize) -> Result<Vec<Written>, Broken> {
    let written = stage.write_burst(node, FILLERS_PER_ROUND, FILLER_BYTES)?;
    sleep(stage.trips(2).max(Duration::from_millis(50))).await;
    Ok(written)
}

/// Writes more than fits. Each node must then use its memory, and no more.
pub(super) async fn fill(stage: &mut Stage) -> Checked {
    for _ in 0..rounds_per_turnover(stage) * 5 / 4 {
        let [writer] = stage.pick();
        write_fillers(stage, writer).await?;
    }
    check_memory_is_used(stage)
}

fn check_memory_is_used(stage: &Stage) -> Checked {
    stage.cluster.memory().into_iter().try_for_each(|memory| {
        let allowed = memory.max_bytes * 9 / 10..=memory.max_bytes + FILLER_BYTES as u64;
        require_in("a full node uses its memory", "used bytes", memory.used_bytes, allowed)
    })
}

/// Keys that a client reads at one owner stay on all owners while other keys come and go. Eviction causes no
/// purges or repairs, and a miss causes no request.
pub(super) async fn probe_hot_keys(stage: &mut Stage) -> Checked {
    const HOT_KEYS: usize = 10;
    let [reader] = stage.pick();
    let (cache, meter, mut hot) = (stage.cache(reader)?, stage.cluster.meter(), Vec::new());
    for _ in 0..HOT_KEYS {
        let key = stage.key_of("hot", &[reader])?;
        let key = stage.write(reader, key, FILLER_BYTES)?.key;
        // A full node evicts new keys that nobody has read first, so the next write could displace this one.
        cache.get_many([&key, &key]).await?;
        hot.push(key);
    }
    let mut cold = Vec::new();
    for _ in 0..rounds_per_turnover(stage) * 2 {
        cache.get_many(&hot).await?;
        let [writer] = stage.pick();
        cold.extend(write_fillers(stage, writer).await?.into_iter().map(|one| one.key));
    }
    let lacking = |key: &String| {
        stage.cluster.owners_of(key).into_iter().filter(|node| stage.stored(*node, key).is_none()).count()
    };
    let lost = hot.iter().map(lacking).sum::<usize>() as u64;
    let rule = "all owners keep the keys that clients read";
    require_in(rule, "evicted copies", lost, 0..=HOT_KEYS as u64 / 2)?;
    check_memory_is_used(stage)?;

    cold.retain(|key| stage.cluster.owners_of(key).contains(&reader));
    cache.get_many(&cold).await?;
    for key in cold.iter().take(3) {
        cache.set(key.clone(), "value").await?;
    }
    meter.read().require_none("a miss at an owner is local", &[Count::ReadRequests])?;
    // Evictions that owners have not confirmed by now would become debts.
    sleep(Duration::from_secs(5)).await;
    stage.check_undisturbed(&meter)
}

/// An owner is away while the others rewrite and evict some keys. When it returns, it soon drops its old values
/// of those keys, and only those.
pub(super) async fn probe_purge(stage: &mut Stage) -> Checked {
    const RULE: &str = "a purge drops only keys that have changed";
    let [writer, away] = stage.pick();
    let mut old = Vec::new();
    for _ in 0..10 {
        let key = stage.key_of("purged", &[away])?;
        old.push(stage.write(writer, key, FILLER_BYTES)?);
    }
    sleep(Duration::from_secs(3)).await;
    let meter = stage.cluster.meter();
    stage.cluster.cut(Cut::BothWays, &[away], &stage.cluster.running_but(&[away]));
    let changed = &old[..stage.rng.random_range(1..=old.len())];
    for one in changed {
        stage.write(writer, one.key.clone(), FILLER_BYTES)?;
    }
    for _ in 0..rounds_per_turnover(stage) * 2 {
        write_fillers(stage, writer).await?;
    }
    sleep(stage.rng.millis(0..3_000)).await;
    stage.cluster.join_sides();
    let rule = "a returning owner soon drops its stale values";
    stage.within(rule, Duration::from_secs(10), || stage.survivor(changed)).await?;
    let debtor =
        || stage.engines().find(|(_, engine)| engine.eviction().debts > 0).map(|(node, _)| node_name(node));
    stage.within("debts are paid soon", Duration::from_secs(10), debtor).await?;
    meter.read().require(RULE, Count::Purged, 0..=changed.len() as u64)
}
