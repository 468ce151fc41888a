//! Overlapping failures. Each scenario provokes one order of events that a simpler way of healing gets wrong.

use rumour::placement::Table;

use crate::harness::prelude::*;

pub(super) const TWO_DOWN: Scenario = Scenario {
    name: "two-down",
    summary: "two of seven nodes die, together or while slots move: both are removed and every copy is restored",
    evidence: &[WRITE],
    ..Scenario::on(7, |world, _| play(world, 7, two_down))
};

pub(super) const DEAD_NEWCOMERS: Scenario = Scenario {
    name: "dead-newcomers",
    summary: "three new nodes crash as soon as they are admitted: the slots that only they own move back \
              with their keys",
    script: |world, _| play(world, 7, dead_newcomers),
    ..TWO_DOWN
};

pub(super) const EMPTY_NEWCOMERS: Scenario = Scenario {
    name: "empty-newcomers",
    summary: "half of the members restart before two new nodes have their data: every write is kept or reported as lost",
    script: |world, _| play(world, 7, empty_newcomers),
    ..TWO_DOWN
};

pub(super) const EXCUSED_ELSEWHERE: Scenario = Scenario {
    name: "excused-elsewhere",
    summary: "a node is missing because of other slots when its co-owner restarts: the write that only it holds is not missed",
    script: |world, _| play(world, 7, excused_elsewhere),
    ..TWO_DOWN
};

pub(super) const FENCED: Scenario = Scenario {
    name: "fenced",
    summary: "two owners stay partitioned until the loss is accepted: by then they serve no quorum \
              operations",
    evidence: &[WRITE],
    ..Scenario::on(5, |world, _| play(world, 5, fenced))
};

pub(super) const DRAINED: Scenario = Scenario {
    name: "drained",
    summary: "missing owners return over slow links: the suspension lasts until their writes are with a quorum",
    script: |world, _| play(world, 5, drained),
    ..FENCED
};

pub(super) const DOWN_AND_RESTARTED: Scenario = Scenario {
    name: "down-and-restarted",
    summary: "one of three nodes is down when another restarts: the restarted node fills itself from the third",
    evidence: &[WRITE],
    ..Scenario::on(3, |world, _| play(world, 3, down_and_restarted))
};

const REBALANCE_AFTER: Duration = Duration::from_secs(15);
const SUSPENSION_BOUND: Duration = Duration::from_secs(60);
const RECOVERY_BOUND: Duration = Duration::from_secs(90);
const NO_MISS: &str = "quorum reads see acknowledged quorum writes";

type Written = Vec<(String, Bytes)>;

fn play(world: World, nodes: usize, steps: impl AsyncFnOnce(&Cluster) -> Written + 'static) -> Script {
    Box::pin(async move {
        let world = world.with_replicas(THREE_OWNERS);
        let tuning = Tuning { rebalance_after: REBALANCE_AFTER, ..Tuning::default() };
        let cluster = Cluster::new(world.clone(), nodes, tuning, Writers::Anyone);
        skew_clocks(&cluster, &mut world.rng("clocks"));
        start_settled(&cluster).await;
        cluster.check_healing().await;
        pass(&cluster, Duration::from_secs(1)).await;
        let written = steps(&cluster).await;
        cluster.heal();
        cluster.check_healing().await;
        check_reads(&cluster, cluster.running()[0], &written).await;
        cluster.check_quorums().await;
        Figures { acked_writes: written.len() as u64, ..end(&cluster).await }
    })
}

/// Writes `count` keys with a quorum at `writer`, each owned by all of `owners`.
async fn write_owned(
    cluster: &Cluster,
    writer: usize,
    owners: &[usize],
    count: usize,
    padding: usize,
) -> Written {
    let Some(cache) = cluster.quorum_cache(writer) else { return Vec::new() };
    let Some(known) = cluster.configuration_at(writer) else { return Vec::new() };
    let table = Table::new(&known);
    let is_owned = |key: &String| {
        let names = Vec::from_iter(table.owners(slot_of(key.as_bytes())).map(ToString::to_string));
        owners.iter().all(|owner| names.contains(&node_name(*owner)))
    };
    let mut written = Vec::new();
    for key in (0..100_000).map(|number| format!("key-{number}")).filter(is_owned).take(count) {
        let value =
            issue(cluster, &key, format!("{key} at {} {}", cache.engine().now_ms(), ".".repeat(padding)));
        match cache.set(key.clone(), value.clone()).await {
            Ok(_) => written.push((key, value)),
            Err(error) => {
                cluster.violation("a majority of owners accepts quorum writes", error.to_string());
            }
        }
    }
    written
}

/// Checks that quorum reads miss no write, unless the loss of its slot was reported. The reads may fail.
async fn check_reads(cluster: &Cluster, reader: usize, written: &Written) {
    let Some(cache) = cluster.quorum_cache(reader) else { return };
    let reads = join_all(written.iter().map(|(key, _)| cache.get(key.clone()))).await;
    let missed = written.iter().zip(reads).find(|((key, value), read)| {
        read.as_ref().is_ok_and(|read| read.as_ref() != Some(value))
            && cluster.ledger().lock().slot_lost(key.as_bytes()).is_none()
    });
    if let Some(((key, _), _)) = missed {
        cluster.violation(NO_MISS, format!("{key} at {}", node_name(reader)));
    }
}

fn is_suspended(cluster: &Cluster, node: usize) -> bool {
    cluster.engine(node).is_some_and(|engine| engine.status().membership.suspended.is_some())
}

async fn await_suspension(cluster: &Cluster, node: usize) {
    let amiss = async || (!is_suspended(cluster, node)).then(|| format!("{} knows of none", node_name(node)));
    eventually(cluster, "slots without a majority of their owners are suspended", SUSPENSION_BOUND, amiss)
        .await;
}

async fn two_down(cluster: &Cluster) -> Written {
    let mut rng = cluster.world().rng("events");
    let written = write_owned(cluster, 0, &[], 100, 0).await;
    let epoch = || cluster.configuration_at(0).map(|known| known.epoch());
    let before = epoch();
    cluster.crash(5);
    if rng.random() {
        while epoch() == before {
            sleep(Duration::from_millis(1)).await;
        }
        pass(cluster, rng.millis(0..300)).await;
    }
    cluster.crash(6);
    cluster.check_healing().await;
    check_survivors(cluster, &written).await;
    written
}

async fn dead_newcomers(cluster: &Cluster) -> Written {
    let newcomers = [4, 5, 6];
    let written = shrink_and_write(cluster, 0).await;
    admit(cluster, &newcomers).await;
    newcomers.into_iter().for_each(|node| cluster.crash(node));
    cluster.check_healing().await;
    check_survivors(cluster, &written).await;
    written
}

/// The recovery overtakes the move, so some slots have a majority of former owners that never received them.
async fn empty_newcomers(cluster: &Cluster) -> Written {
    let (survivor, restarted, newcomers) = (0, [1, 2, 3], [5, 6]);
    let written = shrink_and_write(cluster, 20_000).await;
    for node in newcomers {
        cluster.slow_down(survivor, node, Some(LinkFaults::latency(300)));
    }
    admit(cluster, &newcomers).await;
    restarted.into_iter().for_each(|node| cluster.crash(node));
    start_each(cluster, &restarted).await;
    pass(cluster, REBALANCE_AFTER).await;
    written
}

/// Lets all but the first four nodes leave, and writes keys in many slots.
async fn shrink_and_write(cluster: &Cluster, padding: usize) -> Written {
    for node in 4..cluster.len() {
        // The result does not matter, because the node has nothing to hand over.
        let _ = cluster.leave(node).await;
        cluster.check_healing().await;
    }
    write_owned(cluster, 0, &[], 200, padding).await
}

/// Starts nodes, and returns as soon as they are members.
async fn admit(cluster: &Cluster, newcomers: &[usize]) {
    start_each(cluster, newcomers).await;
    while !newcomers.iter().all(|node| cluster.is_listed(*node)) {
        sleep(Duration::from_millis(1)).await;
    }
}

async fn down_and_restarted(cluster: &Cluster) -> Written {
    let written = write_owned(cluster, 1, &[], 100, 0).await;
    pass(cluster, Duration::from_secs(1)).await;
    [2, 0].into_iter().for_each(|node| cluster.crash(node));
    start(cluster, 0).await;
    cluster.check_healing().await;
    check_survivors(cluster, &written).await;
    start(cluster, 2).await;
    written
}

/// Checks that reads at `One` find every key.
async fn check_survivors(cluster: &Cluster, written: &Written) {
    let Some(cache) = cluster.cache(0) else { return };
    for (key, value) in written {
        if cache.get(key.clone()).await.as_ref().map(Option::as_ref) != Ok(Some(value)) {
            cluster.violation("a key with one copy left survives", key.clone());
        }
    }
}

async fn excused_elsewhere(cluster: &Cluster) -> Written {
    let (holder, restarted, lacking, other) = (6, 5, 4, 3);
    cluster.cut(Cut::BothWays, &[holder, restarted], &[lacking]);
    let written = write_owned(cluster, holder, &[holder, restarted, lacking], 5, 0).await;
    cluster.cut(Cut::BothWays, &[holder, other], &[0, 1, 2, lacking, restarted]);
    // Crash the node late enough that the first configuration change does not count it as gone.
    pass(cluster, REBALANCE_AFTER).await;
    cluster.crash(restarted);
    await_suspension(cluster, 0).await;
    cluster.join_sides();
    cluster.cut(Cut::BothWays, &[holder, other], &[0, 1, 2, lacking, restarted]);
    start(cluster, restarted).await;
    for _ in 0..30 {
        pass(cluster, Duration::from_secs(1)).await;
        check_reads(cluster, 0, &written).await;
    }
    written
}

async fn fenced(cluster: &Cluster) -> Written {
    let old = write_owned(cluster, 0, &[3, 4], 5, 0).await;
    cluster.cut(Cut::BothWays, &[0, 1, 2], &[3, 4]);
    let lost = write_owned(cluster, 3, &[3, 4], 5, 0).await;
    cluster.check_healing().await;
    check_reads(cluster, 0, &lost).await;
    let Some(cache) = cluster.quorum_cache(0) else { return old };
    for (key, _) in &old {
        let written = cache.set(key.clone(), issue(cluster, key, format!("{key} anew"))).await;
        require_ok(cluster, written, "quorums succeed again in every slot");
    }
    cluster.check_fenced(&[3, 4]).await;
    old
}

async fn drained(cluster: &Cluster) -> Written {
    cluster.cut(Cut::BothWays, &[0, 1, 2], &[3, 4]);
    let written = write_owned(cluster, 3, &[3, 4], 60, 30_000).await;
    await_suspension(cluster, 0).await;
    pass(cluster, cluster.world().rng("events").millis(0..20_000)).await;
    let slow = LinkFaults::latency(300);
    for (from, to) in [3, 4].into_iter().flat_map(|from| (0..3).map(move |to| (from, to))) {
        cluster.slow_down(from, to, Some(slow));
    }
    cluster.join_sides();
    let amiss = async || {
        check_reads(cluster, 0, &written).await;
        is_suspended(cluster, 0).then(|| "slots are still suspended".to_owned())
    };
    eventually(cluster, "a suspension ends once the missing nodes are back", RECOVERY_BOUND, amiss).await;
    check_reads(cluster, 0, &written).await;
    cluster.check_nothing_lost();
    written
}
