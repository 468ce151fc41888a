//! An orchestrator replaces nodes under new names, and kills an old node whenever a new one is ready.

use crate::harness::prelude::*;

pub(super) const CALM: Scenario = Scenario {
    name: "rollout",
    summary: "three nodes are replaced under new names, each killed once its successor is ready: every quorum \
              read succeeds",
    evidence: &[WRITE],
    ..Scenario::on(6, |world, _| play(world, calm))
};

pub(super) const PARTITIONED: Scenario = Scenario {
    name: "rollout-partitioned",
    summary: "the old and the new nodes of a rollout are partitioned: a node stays ready, and nothing is lost",
    evidence: &[WRITE, CUT_DATAGRAM],
    script: |world, _| play(world, partitioned),
    ..CALM
};

pub(super) const ORPHANED: Scenario = Scenario {
    name: "rollout-orphaned",
    summary: "all members crash while a new node joins: new nodes stay unready until the members are forgotten",
    script: |world, _| play(world, orphaned),
    ..CALM
};

const OLD: [usize; 3] = [0, 1, 2];
const NEW: [usize; 3] = [3, 4, 5];
const KEYS: usize = 30;
const REBALANCE_AFTER: Duration = Duration::from_secs(15);
const PARTITION: Duration = Duration::from_secs(90);
/// The time for one replacement, apart from a partition.
const STEP_BOUND: Duration = Duration::from_secs(90);

type Written = Vec<(String, Bytes)>;

fn play(world: World, steps: impl AsyncFnOnce(&Cluster, &Written) + 'static) -> Script {
    Box::pin(async move {
        let mut rng = world.rng("setup");
        let world = if rng.random() { world.with_replicas(THREE_OWNERS) } else { world };
        let tuning = Tuning { rebalance_after: REBALANCE_AFTER, ..Tuning::default() };
        let cluster = Cluster::new(world, OLD.len() + NEW.len(), tuning, Writers::Anyone);
        // That timeout makes any node ready, and would hide a wait that never ends.
        cluster.never_accept_loss();
        cluster.configure(|node, builder| {
            let builder = builder.bootstrap_expect(NonZeroUsize::MIN.saturating_add(1));
            (OLD.len()..node).fold(builder, |builder, seed| builder.seed(node_address(seed).to_string()))
        });
        start_each(&cluster, &OLD).await;
        all_settled(&cluster, &OLD).await;
        // In the cluster's first minute, new nodes are admitted without a trial.
        pass(&cluster, Duration::from_secs(if rng.random() { 5 } else { 60 })).await;
        let written = write(&cluster).await;
        steps(&cluster, &written).await;
        Figures { acked_writes: written.len() as u64, ..end(&cluster).await }
    })
}

async fn calm(cluster: &Cluster, written: &Written) {
    for (old, new) in OLD.into_iter().zip(NEW) {
        start(cluster, new).await;
        let reader = if old == 0 { old } else { new - 1 };
        await_ready(cluster, new, STEP_BOUND, async || read(cluster, reader, written).await).await;
        cluster.crash(old);
    }
    for _ in 0..3 * REBALANCE_AFTER.as_secs() {
        read(cluster, NEW[2], written).await;
        sleep(Duration::from_secs(1)).await;
    }
    check_replaced(cluster, written).await;
}

async fn partitioned(cluster: &Cluster, written: &Written) {
    let mut rng = cluster.world().rng("events");
    // In the last step the new nodes are a majority, and the partition is a second failure for some slots.
    let (cut_step, delay) = (rng.random_range(0..2), rng.millis(0..5_000));
    let mut partition = None;
    for (old, new) in OLD.into_iter().zip(NEW) {
        start(cluster, new).await;
        if old == cut_step {
            partition = Some(tokio::spawn(cut_off(cluster.clone(), delay)));
        }
        let stays_ready = async || {
            let is_served = cluster.running().into_iter().any(|node| cluster.is_ready(node));
            require(cluster, is_served, "a partition leaves a node ready", String::new);
        };
        await_ready(cluster, new, STEP_BOUND + PARTITION, stays_ready).await;
        cluster.crash(old);
    }
    await_tasks(partition).await;
    check_replaced(cluster, written).await;
}

async fn cut_off(cluster: Cluster, delay: Duration) {
    sleep(delay).await;
    Fault::Partition(Cut::BothWays, OLD.into(), NEW.into()).lasting(&cluster, PARTITION).await;
}

async fn orphaned(cluster: &Cluster, _: &Written) {
    let [first, second, third] = NEW;
    start(cluster, first).await;
    cluster.wait_until_serving(first).await;
    let was_admitted = cluster.is_listed(first);
    OLD.into_iter().for_each(|node| cluster.crash(node));
    start(cluster, second).await;
    pass(cluster, STEP_BOUND).await;
    for engine in cluster.engines().skip(usize::from(was_admitted)) {
        let why = engine.check_ready().err().map(|why| why.to_string());
        let names_forget = why.as_ref().is_some_and(|why| why.contains("rumour forget"));
        let rule = "a blocked rollout stops, and says what to do";
        ensure!(cluster, names_forget, rule, "{}: {why:?}", engine.node());
    }

    for name in OLD.into_iter().flat_map(|node| node_name(node).parse()) {
        let forgotten = cluster.engine(first).map(|engine| engine.forget(&name));
        ensure!(cluster, forgotten == Some(Ok(())), "a member is forgotten", "{name}: {forgotten:?}");
    }
    all_resumed(cluster, &[first, second]).await;
    for node in [first, second] {
        await_ready(cluster, node, STEP_BOUND, async || ()).await;
    }
    cluster.check_quorums().await;
    orphan_admitted(cluster, third, [first, second]).await;
}

/// The members crash just after they have admitted a node. Only that node can still serve, so it must stop waiting.
async fn orphan_admitted(cluster: &Cluster, new: usize, members: [usize; 2]) {
    start(cluster, new).await;
    // The members must crash before the new node catches up, which takes only a few round trips.
    poll_until(STEP_BOUND, Duration::from_millis(2), || cluster.lists(new, new)).await;
    for member in members {
        cluster.crash(member);
    }
    await_ready(cluster, new, STEP_BOUND, async || ()).await;
}

/// Polls like an orchestrator until a node is ready, and runs `check` before each poll.
pub(super) async fn await_ready(cluster: &Cluster, node: usize, bound: Duration, check: impl AsyncFn()) {
    let deadline = Instant::now() + bound;
    while !cluster.is_ready(node) {
        if Instant::now() >= deadline {
            let why = cluster.engine(node).map(|engine| engine.check_ready());
            let detail = format!("{} is not ready within {bound:?}: {why:?}", node_name(node));
            cluster.violation("a started node becomes ready", detail);
            return;
        }
        check().await;
        sleep(Duration::from_millis(250)).await;
    }
}

async fn write(cluster: &Cluster) -> Written {
    let Some(cache) = cluster.quorum_cache(0) else { return Vec::new() };
    let mut written = Vec::new();
    for key in (0..KEYS).map(|number| format!("key-{number}")) {
        let value = issue(cluster, &key, format!("value of {key}"));
        if cache.set(key.clone(), value.clone()).await.is_ok() {
            written.push((key, value));
        }
    }
    written
}

async fn read(cluster: &Cluster, node: usize, written: &Written) {
    let Some(cache) = cluster.quorum_cache(node) else { return };
    let reads = join_all(written.iter().map(|(key, _)| cache.get(key.clone()))).await;
    let failed = written
        .iter()
        .zip(reads)
        .find(|((_, value), read)| read.as_ref().map(Option::as_ref) != Ok(Some(value)));
    if let Some(((key, _), read)) = failed {
        let detail = format!("{key} at {}: {read:?}", node_name(node));
        cluster.violation("a rollout preserves data and quorums", detail);
    }
}

async fn check_replaced(cluster: &Cluster, written: &Written) {
    all_settled(cluster, &NEW).await;
    for node in NEW {
        read(cluster, node, written).await;
    }
    cluster.check_nothing_lost();
}
