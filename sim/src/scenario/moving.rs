//! Partitions occur while slots move, and separate arbitrary nodes, including the current and former owners
//! of a slot.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "cut-while-moving",
    summary: "members join, leave, crash and are partitioned while slots move: quorum reads see every \
              earlier quorum write",
    evidence: &[QUORUM_WRITE, QUORUM_READ, NO_QUORUM, MOVED_SLOTS],
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes))).down_to(4)
};

const CLIENTS: usize = 8;
/// Maximum time for which two nodes stay partitioned from each other while slots move.
const APART_MAX: Duration = Duration::from_secs(20);
/// Maximum duration of a partition.
const CUT_MS_MAX: f64 = 8_000.0;

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("changes");
    let tuning = Tuning {
        rebalance_after: Duration::from_secs(2),
        // With the long interval, sync does not repair missing entries before slots move again.
        sync_interval: Duration::from_secs(if rng.random() { 5 } else { 30 }),
        consistency_patience: Duration::from_millis(500),
        ..Tuning::default()
    };
    let cluster = draw_cluster_tuned(&world.clone().with_replicas(THREE_OWNERS), nodes, &tuning);
    let founders: Vec<usize> = (0..rng.random_range(usize::from(THREE_OWNERS.get())..=nodes)).collect();
    start_each(&cluster, &founders).await;
    draw_links(&world);
    all_count(&cluster, &founders).await;
    let clients = QuorumClients::start(&cluster, CLIENTS);
    let others = rng.random_ratio(1, 4).then(|| draw_workload_without_flushes(&cluster));
    let apart = Apart::draw(&cluster, &mut world.rng("apart"));
    Apart::join_others(apart, &cluster);
    let cuts = tokio::spawn(cut_when_slots_move(cluster.clone(), apart, world.rng("cuts")));
    for _ in 0..rng.random_range(3..=8) {
        pass(&cluster, rng.millis(100..2_000)).await;
        change(&cluster, &mut rng).await;
        if rng.random() {
            // A node that was unreachable may then be two configurations behind.
            pass(&cluster, rng.millis(0..8_000)).await;
            if let Some(newcomer) = cluster.stopped().choose(&mut rng) {
                start(&cluster, *newcomer).await;
            }
        }
        // No owner may fail while another one is still catching up.
        if !all_count(&cluster, &cluster.running()).await {
            break;
        }
    }
    abort_tasks([cuts]).await;
    cluster.join_sides();
    // Restart the absent nodes, because nodes that were partitioned keep listing a departed node for a long
    // time.
    start_each(&cluster, &cluster.stopped()).await;
    all_count(&cluster, &cluster.running()).await;
    pass(&cluster, Duration::from_secs(1)).await;
    let quorum = clients.stop().await;
    let figures = match others {
        Some(workload) => heal_and_check(&cluster, workload, Duration::ZERO).await,
        None => end(&cluster).await,
    };
    Figures { quorum, ..figures }
}

/// Two nodes that cannot reach each other while slots move, but can reach all other nodes.
#[derive(Debug, Clone, Copy)]
struct Apart(usize, usize);

impl Apart {
    /// Draws a pair in half of the runs.
    fn draw(cluster: &Cluster, rng: &mut SmallRng) -> Option<Self> {
        let one = rng.random_range(1..cluster.len());
        let apart = Self(one, rng.random_range(0..one));
        rng.random::<bool>().then_some(apart)
    }

    /// Removes all partitions except the one between the pair.
    fn join_others(apart: Option<Self>, cluster: &Cluster) {
        cluster.join_sides();
        if let Some(Self(one, other)) = apart {
            cluster.cut(Cut::BothWays, &[one], &[other]);
        }
    }
}

/// Makes a node join, leave, or crash and restart.
async fn change(cluster: &Cluster, rng: &mut SmallRng) {
    let running = cluster.running();
    let Some(&node) = running.choose(rng) else { return };
    let absent = cluster.stopped();
    match absent.choose(rng) {
        Some(newcomer) if rng.random() => start(cluster, *newcomer).await,
        _ if running.len() > cluster.owners() && rng.random_ratio(2, 3) => {
            Fault::Leave(node).inject(cluster).await;
        }
        _ => {
            Fault::Crash(node).lasting(cluster, rng.millis(0..1_500)).await;
        }
    }
}

/// Partitions the nodes several times whenever slots begin to move, and then lets the move finish.
async fn cut_when_slots_move(cluster: Cluster, apart: Option<Apart>, mut rng: SmallRng) {
    let links = rng.random();
    cluster.world().parameter("cuts_links", links);
    loop {
        sleep(rng.millis(1..=20)).await;
        if !slots_move(&cluster) {
            continue;
        }
        for _ in 0..rng.random_range(1..=5) {
            if links {
                cut_links(&cluster, &mut rng);
            } else {
                cut_in_two(&cluster, &mut rng);
            }
            // Most partitions are short, because the races of interest last only a few round trips.
            sleep(Duration::from_millis(CUT_MS_MAX.powf(rng.random_range(0.3..1.0)) as u64)).await;
            Apart::join_others(apart, &cluster);
            sleep(rng.millis(0..=100)).await;
        }
        let since = Instant::now();
        while slots_move(&cluster) {
            if since.elapsed() > APART_MAX {
                // For some slots, each node of the pair needs data from the other.
                cluster.join_sides();
            }
            sleep(Duration::from_millis(100)).await;
        }
        Apart::join_others(apart, &cluster);
    }
}

fn cut_in_two(cluster: &Cluster, rng: &mut SmallRng) {
    let nodes = shuffled_nodes(cluster, rng);
    let (left, right) = nodes.split_at(rng.random_range(1..nodes.len()));
    let cut = if rng.random_ratio(1, 4) { Cut::OneWay } else { Cut::BothWays };
    cluster.cut(cut, left, right);
}

/// Blocks individual links, so that each node reaches a different set of peers.
fn cut_links(cluster: &Cluster, rng: &mut SmallRng) {
    for node in 0..cluster.len() {
        let others: Vec<usize> = (0..node).filter(|_| rng.random_ratio(1, 3)).collect();
        cluster.cut(Cut::BothWays, &[node], &others);
    }
}
