//! A node stops with writes that it cannot deliver in the time of an ordinary stop. It must go on for as long as that helps.

use crate::harness::prelude::*;

pub(super) const ALONE: Scenario = Scenario {
    name: "slow-stop",
    summary: "a node stops with a backlog on slow links: it uses the time of its handover to deliver every write",
    evidence: &[WRITE],
    ..Scenario::on(3, |world, _| Box::pin(alone(world)))
};

pub(super) const OVERTAKEN: Scenario = Scenario {
    name: "overtaken-stop",
    summary: "all other nodes stop while one still delivers its backlog: it ends with them, and without an error",
    evidence: &[WRITE],
    ..Scenario::on(5, |world, _| Box::pin(overtaken(world)))
};

pub(super) const STRANDED: Scenario = Scenario {
    name: "stranded-stop",
    summary: "a node stops with writes for owners that it cannot reach: it reports them soon, although another peer answers",
    evidence: &[WRITE],
    ..Scenario::on(7, |world, _| Box::pin(stranded(world)))
};

const WRITER: usize = 0;
const KEYS: usize = 60;
const VALUE_BYTES: usize = 20_000;
/// The backlog takes 20 s at this rate.
const BYTES_PER_S: u64 = 60_000;
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(120);
const ALL_STOP_BOUND: Duration = Duration::from_secs(5);
/// Far less than the time for a handover.
const STALLED_STOP_BOUND: Duration = Duration::from_secs(15);
const SUCCEEDS: &str = "a graceful exit succeeds";

async fn alone(world: World) -> Figures {
    let cluster = start_with_backlog(world, 3).await;
    require_ok(&cluster, cluster.stop(WRITER).await, SUCCEEDS);
    let rule = "a node that stops without an error has handed everything over";
    for key in keys() {
        let is_kept = cluster.running().into_iter().any(|node| cluster.stores(node, key.as_bytes()));
        ensure!(&cluster, is_kept, rule, "{key} is missing");
    }
    Figures { acked_writes: KEYS as u64, ..end(&cluster).await }
}

async fn overtaken(world: World) -> Figures {
    let delay = world.rng("events").millis(1_500..4_000);
    let cluster = start_with_backlog(world, 5).await;
    let others = cluster.all_but(&[WRITER]);
    let last_signal = Instant::now() + delay;
    let stop_others = async {
        sleep(delay).await;
        join_all(others.iter().map(|node| cluster.stop(*node))).await
    };
    let (first, rest) = join(cluster.stop(WRITER), stop_others).await;
    for outcome in rest.into_iter().chain([first]) {
        require_ok(&cluster, outcome, SUCCEEDS);
    }
    let waited = last_signal.elapsed();
    let rule = "a stop of all nodes ends soon";
    ensure!(&cluster, waited <= ALL_STOP_BOUND, rule, "it ended {waited:?} after the last signal");
    Figures { acked_writes: KEYS as u64, ..end(&cluster).await }
}

async fn stranded(world: World) -> Figures {
    let cluster = start_cluster(world, 7).await;
    cluster.cut(Cut::BothWays, &[WRITER], &cluster.all_but(&[WRITER, WRITER + 1]));
    sleep(12 * SECOND).await;
    write(&cluster).await;
    let began = Instant::now();
    let outcome = cluster.stop(WRITER).await;
    let took = began.elapsed();
    let rule = "a stop that cannot deliver its writes fails soon";
    ensure!(&cluster, outcome.is_err() && took <= STALLED_STOP_BOUND, rule, "{outcome:?} after {took:?}");
    Figures { acked_writes: KEYS as u64, ..end(&cluster).await }
}

async fn start_cluster(world: World, nodes: usize) -> Cluster {
    let cluster = Cluster::new(world.with_replicas(THREE_OWNERS), nodes, Tuning::default(), Writers::Anyone);
    cluster.stop_watching();
    cluster.trace_unwatched();
    cluster.configure(|_, builder| builder.handover_timeout(HANDOVER_TIMEOUT));
    start_settled(&cluster).await;
    cluster
}

async fn start_with_backlog(world: World, nodes: usize) -> Cluster {
    let cluster = start_cluster(world, nodes).await;
    let network = cluster.world().network();
    for other in cluster.all_but(&[WRITER]) {
        network.set_bandwidth(cluster.address(WRITER), cluster.address(other), NonZeroU64::new(BYTES_PER_S));
    }
    write(&cluster).await;
    cluster
}

async fn write(cluster: &Cluster) {
    let Some(cache) = cluster.cache(WRITER) else { return };
    let mut rng = cluster.world().rng("values");
    for key in keys() {
        // Random bytes do not shrink on the link.
        let mut value = vec![0; VALUE_BYTES];
        rng.fill(&mut value[..]);
        require_ok(cluster, cache.set(key, value).await, "a write at One succeeds");
    }
}

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| format!("backlog-{number}"))
}
