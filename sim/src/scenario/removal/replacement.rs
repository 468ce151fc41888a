//! A seed never starts, a member dies and is replaced under another name, or the link between two members
//! breaks for good. No operator intervenes.

use super::keys::Keys;
use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "never-back",
    summary: "a seed is missing, a dead member is replaced, or a link stays broken: tombstones go and invalidations succeed \
              without an operator",
    evidence: &[COLLECTED_TOMBSTONE, FORCED_TOMBSTONE],
    ..Scenario::on(6, |world, nodes| Box::pin(script(world, nodes)))
};

/// More than a node can keep without retiring any.
const INVALIDATIONS: usize = 40;
/// Time until the other members have found that one is dead.
const DETECTION: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_secs(2);

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let (lacks_seed, fault) = (rng.random::<bool>(), rng.random_range(0..3));
    let (replaces, breaks_link) = (fault == 0, fault == 1);
    world.parameter("lacks_seed", lacks_seed);
    world.parameter("replaces", replaces);
    world.parameter("breaks_link", breaks_link);
    let cluster = draw_cluster(&world, nodes);
    skew_clocks(&cluster, &mut rng);
    let (spare, mut members) = (nodes - 1, Vec::from_iter(usize::from(lacks_seed)..nodes - 1));
    start_each(&cluster, &members).await;
    all_settled(&cluster, &members).await;
    let mut keys = Keys::draw(&cluster);
    keys.fill(&members, 0.9).await;
    pass(&cluster, rng.millis(600..5_000)).await;
    keys.renew([&members, &members]).await;
    pass(&cluster, PAUSE).await;
    let mut overdue = Instant::now();
    if replaces {
        // It may be a seed, and its last writes are not covered by any sync session.
        let dead = members.remove(rng.random_range(0..members.len()));
        keys.fill(&[dead], 0.3).await;
        cluster.crash(dead);
        overdue = Instant::now() + ACCEPT_LOSS_AFTER + DETECTION;
        start(&cluster, spare).await;
        pass(&cluster, PAUSE).await;
        keys.round(&members, 0, 0.5).await;
        members.push(spare);
        all_settled(&cluster, &members).await;
    }
    let mut writers = members.clone();
    if breaks_link {
        cluster.cut(Cut::BothWays, &members[1..2], &members[2..3]);
        overdue = Instant::now() + ACCEPT_LOSS_AFTER + DETECTION;
        // One end of the link writes, so that the other end has those writes only through sync.
        writers.truncate(2);
    }
    // The second round shows that the absent node delays removal only once.
    for _ in 0..2 {
        keys.round(&writers, 0, 0.5).await;
        pass(&cluster, PAUSE).await;
        let removal = check_removal(&cluster, &members, overdue.saturating_duration_since(Instant::now()));
        tokio::join!(removal, invalidate(&cluster, members[0]));
    }
    eventually(&cluster, "removed data stays removed, and other writes stay", PAUSE, || keys.wrong(&members))
        .await;
    Figures { acked_writes: keys.acked_writes(), ..end(&cluster).await }
}

async fn invalidate(cluster: &Cluster, node: usize) {
    for number in 0..INVALIDATIONS {
        let command = format!("RUMOUR.INVALIDATE PATTERN {SEQUENTIAL_MARK}*-{number}");
        let rule = "invalidations do not fail for an absent member";
        succeeds(cluster, node, Consistency::One, &command, rule).await;
        pass(cluster, Duration::from_secs(1)).await;
    }
}
