//! New nodes start and crash in a loop, as under a scheduler. The existing nodes must be unaffected.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "restless-newcomers",
    summary: "new nodes start and crash in a loop: the existing members always reach quorums",
    evidence: &[
        QUORUM_WRITE,
        Evidence::new("a new node that was admitted", |report| report.figures.admissions > 0),
    ],
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes))).down_to(4)
};

/// With only three owners, the new nodes could form a majority of a slot.
const OWNERS: NonZeroU16 = THREE_OWNERS;
/// During the cluster's first minute, new nodes are admitted without the usual waiting period.
const FIRST_MINUTE: Duration = Duration::from_secs(60);
/// Maximum lifetime of a new node, which is shorter than the wait for admission.
const LIFE_MS_MAX: u64 = 25_000;

async fn script(world: World, nodes: usize) -> Figures {
    let cluster = draw_cluster(&world.clone().with_replicas(OWNERS), nodes);
    let mut rng = world.rng("newcomers");
    let (sound, newcomers): (Vec<usize>, Vec<usize>) = (0..nodes).partition(|node| *node < nodes - 2);
    start_each(&cluster, &sound).await;
    if !all_count(&cluster, &sound).await {
        return Figures::default();
    }
    pass(&cluster, FIRST_MINUTE).await;
    let tally = Arc::<Mutex<QuorumTally>>::default();
    let writer = tokio::spawn(write(cluster.clone(), sound, Arc::clone(&tally)));
    for _ in 0..rng.random_range(2..=5) {
        start_each(&cluster, &newcomers).await;
        pass(&cluster, rng.millis(1_000..LIFE_MS_MAX)).await;
        newcomers.iter().for_each(|newcomer| cluster.crash(*newcomer));
        pass(&cluster, rng.millis(100..3_000)).await;
    }
    start_each(&cluster, &newcomers).await;
    let admissions = if all_count(&cluster, &newcomers).await { newcomers.len() as u64 } else { 0 };
    writer.abort();
    cluster.inspect();
    let quorum = *tally.lock();
    Figures { quorum, admissions, ..end(&cluster).await }
}

/// Writes with a quorum on each stable node in turn. Every write must reach a quorum.
async fn write(cluster: Cluster, sound: Vec<usize>, tally: Arc<Mutex<QuorumTally>>) {
    let mut rng = cluster.world().rng("writer");
    for write in 0..=usize::MAX {
        sleep(rng.millis(20..200)).await;
        let node = sound[write % sound.len()];
        let Some(cache) = cluster.cache(node) else { continue };
        let key = format!("restless-{}", write % 50);
        let value = issue(&cluster, &key, format!("write {write}"));
        let outcome = cache.with(Consistency::Quorum).set(key, value).await;
        let is_acknowledged = tally.lock().ended(&outcome);
        let rule = "new nodes do not break the quorums of existing members";
        ensure!(&cluster, is_acknowledged, rule, "at {}: {outcome:?}", node_name(node));
    }
}
