//! Three of five nodes of a full cluster are replaced again and again, just after all keys were written. Each round must
//! cost about as much as the data that moves.

use super::*;
use crate::check::Tracer;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "full-replacement",
    summary: "most nodes of a full cluster are replaced under load, many times: the cost follows the data that moves",
    evidence: &[EVICTION],
    ..Scenario::on(NODES, |world, _| {
        let cluster = cluster_of(&world);
        let tracer = cluster.trace_unwatched();
        play(cluster, async move |cluster| steps(cluster, tracer).await)
    })
};

const NODES: usize = 5;
const REPLACED: usize = 3;
const ROUNDS: usize = 4;
/// The number of keys for which a node has room.
const KEYS: u64 = 4_000;
const VALUE: Bytes = Bytes::from_static(&[b'v'; 100]);
/// The memory of an entry, rounded up. It takes less in a message.
const ENTRY_BYTES: u64 = 210;
const COUNTERS: u64 = 30;
/// The client writes a new value and increments a counter at this interval.
const WRITE_PAUSE: Duration = Duration::from_millis(30);
/// Long enough to confirm the flood, but shorter than the time in which a node must learn of a move.
const PAUSE_AFTER_FLOOD: Duration = Duration::from_millis(500);
const STOP_BOUND: Duration = Duration::from_secs(10);
/// The members change up to twice in a round, and each node repairs each other one up to twice after a change.
const REPAIRS_PER_PAIR: u64 = 4;
/// The traffic of a repair that finds no difference, once the record of the merged writes has its largest size.
const REPAIR_BYTES: u64 = 250_000;

const RULE: &str = "a replacement in a full cluster costs what moves";

fn cluster_of(world: &World) -> Cluster {
    let latency_ms = world.rng("links").random_range(1..=10);
    world.parameter("latency_ms", latency_ms);
    world.network().set_faults(LinkFaults::latency(latency_ms));
    let names = NODES + ROUNDS * REPLACED;
    let cluster =
        Cluster::new(world.clone().with_replicas(THREE_OWNERS), names, Tuning::default(), Writers::Anyone);
    cluster.stop_watching();
    let limit = MemoryLimit { bytes: Some(KEYS * ENTRY_BYTES), policy: EvictionPolicy::AllKeysLfu };
    cluster.limit_all(limit);
    cluster.configure(
        |node, builder| if node == 0 { builder } else { builder.seed(node_address(0).to_string()) },
    );
    cluster
}

async fn steps(cluster: &Cluster, tracer: Arc<Tracer>) -> Result<(), Setback> {
    for node in 0..NODES {
        cluster.start_alone(node).await?;
        all_settled(cluster, &cluster.running()).await;
    }
    let cache = cluster.try_cache(0)?;
    for number in 0..3 * KEYS {
        cache.set(format!("flood-{number}"), VALUE).await?;
        if number % 20 == 0 {
            sleep(Duration::from_millis(5)).await;
        }
    }
    sleep(PAUSE_AFTER_FLOOD).await;

    let writes = Cell::new(0);
    let rounds = async {
        for round in 0..ROUNDS {
            replace(cluster, &tracer, round, &writes).await?;
        }
        Ok(())
    };
    tokio::select! {
        biased;
        ended = rounds => ended,
        failed = keep_writing(&cache, &writes) => failed,
    }
}

async fn keep_writing(cache: &Cache, writes: &Cell<u64>) -> Result<(), Setback> {
    loop {
        let number = writes.get();
        cache.set(format!("key-{number}"), VALUE).await?;
        let count = cache.counter(format!("counter-{}", number % COUNTERS)).add(1).await?;
        if count.unsigned_abs() != number / COUNTERS + 1 {
            return Err(format!("increment {number} has returned {count}").into());
        }
        writes.set(number + 1);
        sleep(WRITE_PAUSE).await;
    }
}

/// Starts the new nodes, and stops the old ones without waiting for them, as an orchestrator may.
async fn replace(
    cluster: &Cluster,
    tracer: &Tracer,
    round: usize,
    writes: &Cell<u64>,
) -> Result<(), Setback> {
    let first = NODES + round * REPLACED;
    let meter = cluster.meter();
    let debts_before = tracer.debt_work();
    let writes_before = writes.get();
    let staying = Vec::from_iter(cluster.engines());
    let repairs_before = repairs_of(&staying);
    for node in first..first + REPLACED {
        cluster.start_alone(node).await?;
    }
    let engines = Vec::from_iter(cluster.engines());
    let began = Instant::now();
    let stops = join_all((first - REPLACED..first).map(|node| cluster.stop(node))).await;
    let stop_ms = began.elapsed().as_millis() as u64;
    stops.into_iter().try_for_each(|stop| stop)?;
    all_settled(cluster, &cluster.running()).await;
    sleep(SPREAD).await;

    let debts = tracer.debt_work();
    let written = 2 * (writes.get() - writes_before);
    let repairs = repairs_of(&engines) - repairs_before;
    let stored = NODES as u64 * KEYS;
    let work = meter.read();
    let costs = [
        ("the longest stop, in ms", stop_ms, STOP_BOUND.as_millis() as u64),
        ("entries synced", work.get(Count::SyncSent) + work.get(Count::SyncReceived), 2 * stored),
        ("bytes sent", work.get(Count::Bytes), 3 * stored * ENTRY_BYTES + repairs * REPAIR_BYTES),
        ("repairs", repairs, REPAIRS_PER_PAIR * (engines.len() * (engines.len() - 1)) as u64),
        ("writes in debts", debts.owed_writes - debts_before.owed_writes, written),
        ("keys searched by purges", debts.searched_keys - debts_before.searched_keys, stored),
    ];
    cluster.world().parameter(&format!("round {round}"), format!("{costs:?}"));
    for (name, cost, bound) in costs {
        ensure!(cluster, cost <= bound, RULE, "{name} in round {round}: {cost}, allowed {bound}");
    }
    Ok(())
}

fn repairs_of(engines: &[Engine]) -> u64 {
    engines.iter().map(|engine| engine.eviction().repairs).sum()
}
