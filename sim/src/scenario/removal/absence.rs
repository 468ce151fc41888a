//! A minority is partitioned until both sides have removed tombstones without the other. Both sides write and
//! remove keys meanwhile, and the slots of the absent members stay, move, move again, or are lost.

use super::keys::{Keys, SESSION_TTL};
use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "left-behind",
    summary: "both sides of a long partition write, delete and remove tombstones while slots move: nothing \
              returns and nothing is lost",
    evidence: &[
        FORCED_TOMBSTONE,
        Evidence::new("slots that moved twice", |report| report.figures.configurations > 3),
        EVICTION,
    ],
    ..Scenario::on(6, |world, nodes| Box::pin(script(world, nodes)))
};

const KEPT: &str = "removed data stays removed, and other writes stay";
/// The time between two rounds of commands. It exceeds the clock skew and the time to replicate.
const PAUSE: Duration = Duration::from_secs(2);
/// Maximum time until the nodes agree once they are members again.
const CONVERGENCE_BOUND: Duration = Duration::from_secs(60);
/// A limit that the fillers exceed.
const SMALL_BYTES: u64 = 400_000;

#[derive(Debug, Serialize)]
struct Absence {
    /// `None` if every node holds every key.
    owners: Option<NonZeroU16>,
    /// With two of three owners absent, slots are lost.
    absent: usize,
    /// Whether tombstones go because there are too many, and not because time has passed.
    is_crowded: bool,
    /// Whether the absent members keep their slots, so that quorum reads ask them as soon as they return.
    keeps_slots: bool,
    /// Whether a node joins the majority and another leaves it.
    moves_again: bool,
    /// Whether the nodes have different memory limits and policies.
    evicts: bool,
    /// The latency between the sides when they meet again, so that sync takes a while.
    return_latency_ms: u64,
}

impl Absence {
    fn draw(rng: &mut SmallRng) -> Self {
        let evicts = rng.random_ratio(1, 5);
        let keeps_slots = rng.random_ratio(1, 4);
        Self {
            keeps_slots,
            owners: NonZeroU16::new(*[0, 2, 3, 3, 3].choose(rng).unwrap_or(&0)).filter(|_| !evicts),
            absent: rng.random_range(1..=2),
            is_crowded: rng.random(),
            moves_again: rng.random() && !evicts && !keeps_slots,
            evicts,
            return_latency_ms: *[2, 40, 150].choose(rng).unwrap_or(&2),
        }
    }
}

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let plan = Absence::draw(&mut rng);
    world.parameter("plan", &plan);
    let cluster = draw_cluster(world, nodes, &plan, &mut rng);
    let spare = nodes - 1;
    let mut majority = Vec::from_iter(0..spare);
    start_each(&cluster, &majority).await;
    all_settled(&cluster, &majority).await;
    let mut keys = Keys::draw(&cluster);
    for _ in 0..2 {
        keys.fill(&majority, 0.6).await;
        pass(&cluster, rng.millis(1_000..8_000)).await;
    }
    majority.shuffle(&mut rng);
    let minority = majority.split_off(spare - plan.absent);
    // The first removals meet these writes before any sync session has covered them.
    keys.fill(&minority, 0.3).await;
    cluster.cut(Cut::BothWays, &[&majority[..], &[spare]].concat(), &minority);
    let parted = Instant::now();
    sleep(Duration::from_millis(600)).await;
    keys.renew([&majority, &minority]).await;
    both_write(&cluster, &mut keys, [&majority, &minority]).await;
    if plan.evicts {
        overfill(&cluster, [majority[0], minority[0]]).await;
    }
    pass(&cluster, SESSION_TTL.saturating_sub(parted.elapsed())).await;
    both_write(&cluster, &mut keys, [&majority, &minority]).await;
    if plan.moves_again {
        replace_one(&cluster, &mut keys, &mut majority, spare).await;
        both_write(&cluster, &mut keys, [&majority, &minority]).await;
    }
    if !plan.is_crowded || rng.random() {
        pass(&cluster, (ACCEPT_LOSS_AFTER + DETECTION).saturating_sub(parted.elapsed())).await;
        all_resumed(&cluster, &majority).await;
        check_removal(&cluster, &majority, DETECTION).await;
    }
    both_write(&cluster, &mut keys, [&majority, &minority]).await;
    pass(&cluster, rng.millis(0..15_000)).await;
    // A node that wrote a key of other owners still has its copy, which waits for the absent one.
    keys.check_quorum_reads(&majority).await;
    reunite(&cluster, &mut keys, [&majority, &minority], &plan).await;
    Figures { acked_writes: keys.acked_writes(), ..end(&cluster).await }
}

fn draw_cluster(world: World, nodes: usize, plan: &Absence, rng: &mut SmallRng) -> Cluster {
    let world = plan.owners.into_iter().fold(world, World::with_replicas);
    let mut tuning =
        Tuning { rebalance_after: Duration::from_secs(rng.random_range(2..=15)), ..Tuning::default() };
    if plan.keeps_slots {
        tuning.rebalance_after = Duration::from_secs(3_600);
    }
    if plan.is_crowded {
        tuning.tombstones_limit = rng.random_range(1..=5);
    }
    let cluster = draw_cluster_tuned(&world, nodes, &tuning);
    skew_clocks(&cluster, rng);
    // Node 0 has no limit, so that every key keeps a copy.
    for node in (1..nodes).filter(|_| plan.evicts) {
        let limit = match rng.random_range(0..4) {
            0 => MemoryLimit { bytes: Some(100 * SMALL_BYTES), policy: EvictionPolicy::NoEviction },
            1 => MemoryLimit { bytes: Some(SMALL_BYTES), policy: EvictionPolicy::VolatileTtl },
            _ => MemoryLimit { bytes: Some(SMALL_BYTES), policy: EvictionPolicy::AllKeysLru },
        };
        cluster.limit_memory(node, limit);
    }
    cluster
}

async fn both_write(cluster: &Cluster, keys: &mut Keys, sides: [&[usize]; 2]) {
    for (side, share) in [(0, 0.3), (1, 0.15)] {
        keys.round(sides[side], side, share).await;
        pass(cluster, PAUSE).await;
    }
}

/// Writes more than the small limits allow, in keys that every policy but `noeviction` may evict.
async fn overfill(cluster: &Cluster, writers: [usize; 2]) {
    let value = ".".repeat(SMALL_BYTES as usize / 50);
    for (number, node) in writers.into_iter().cycle().take(150).enumerate() {
        let command = format!("SET {SEQUENTIAL_MARK}filler-{number} {value} EX 172800");
        // A refused filler is harmless, because another one follows.
        let _ = call(cluster, node, Consistency::One, &command).await;
        sleep(Duration::from_millis(20)).await;
    }
}

/// Lets `spare` join the majority, and another member leave it.
async fn replace_one(cluster: &Cluster, keys: &mut Keys, majority: &mut Vec<usize>, spare: usize) {
    start(cluster, spare).await;
    majority.push(spare);
    all_settled(cluster, majority).await;
    if cluster.leave(majority.remove(0)).await.is_err() {
        keys.doubt_all();
    }
    all_settled(cluster, majority).await;
}

/// Ends the partition, and checks the keys while the minority returns and afterwards.
async fn reunite(cluster: &Cluster, keys: &mut Keys, [majority, minority]: [&[usize]; 2], plan: &Absence) {
    let slow_down = |one, others: &[usize], latency_ms| {
        cluster.slow_down_both_ways(one, others, Some(LinkFaults::latency(latency_ms)));
    };
    majority.iter().for_each(|one| slow_down(*one, minority, plan.return_latency_ms));
    if plan.keeps_slots {
        // One node's reads prefer the minority, which the other owners have not repaired yet.
        slow_down(majority[0], minority, 1);
        slow_down(majority[0], &majority[1..], 100);
        majority[1..].iter().for_each(|one| slow_down(*one, minority, 600));
    }
    cluster.join_sides();
    let (all, joined) = (cluster.running(), Instant::now());
    while joined.elapsed() < DETECTION {
        keys.check_quorum_reads(&all).await;
        sleep(joined.elapsed() / 8 + Duration::from_millis(50)).await;
    }
    cluster.heal();
    // The minority has missed the goodbye of a node that has left, and would list it for a long time.
    start_each(cluster, &cluster.departed()).await;
    let all = cluster.running();
    all_settled(cluster, &all).await;
    cluster.converge(CONVERGENCE_BOUND).await;
    eventually(cluster, KEPT, DETECTION, || keys.wrong(&all)).await;
    cluster.forget_the_dead(CONVERGENCE_BOUND).await;
    eventually(cluster, KEPT, Duration::ZERO, || keys.wrong(&all)).await;
}
