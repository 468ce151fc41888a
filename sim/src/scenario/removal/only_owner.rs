//! A node writes keys of which it reaches only one owner. That owner deletes some of them, runs out of room for their
//! tombstones, and ends.

use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "only-owner",
    summary: "the only owner that a writer reaches deletes some of its keys and ends: the writer delivers the others",
    ..Scenario::on(4, |world, nodes| Box::pin(script(world, nodes)))
};

/// Long enough for replication, and for several rounds of removal.
const PAUSE: Duration = Duration::from_secs(5);

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("events");
    let (replicas, is_stopped) = (rng.random_range(2..=3_u16), rng.random::<bool>());
    world.parameter("ending", (replicas, is_stopped));
    let tuning =
        Tuning { rebalance_after: Duration::from_secs(3_600), tombstones_limit: 1, ..Tuning::default() };
    let world = NonZeroU16::new(replicas).into_iter().fold(world, World::with_replicas);
    let cluster = draw_cluster_tuned(&world, nodes, &tuning);
    start_settled(&cluster).await;
    let all = cluster.running();
    // Former owners still hold their slots for a moment.
    pass(&cluster, PAUSE).await;
    let keys = [0, 1, 2, 3].map(|number| format!("{SEQUENTIAL_MARK}{{copied}}{number}"));
    let [kept, deleted @ ..] = &keys;
    let owners = cluster.owners_of(kept);
    let others = cluster.all_but(&owners);
    let (owner, writer) = (owners[0], others[0]);
    cluster.cut(Cut::BothWays, &[&others[..], &[owner]].concat(), &owners[1..]);
    pass(&cluster, DETECTION).await;
    for key in &keys {
        write(&cluster, writer, &format!("SET {key} value")).await;
    }
    pass(&cluster, PAUSE).await;
    for key in deleted {
        write(&cluster, owner, &format!("DEL {key}")).await;
    }
    pass(&cluster, PAUSE).await;
    // The Rust API merges the owner's state into the writer's copy.
    if let Some(cache) = cluster.cache(writer) {
        let read = cache.get(deleted[0].clone()).await;
        let rule = "a foreign copy does not outlive its key's tombstone";
        ensure!(&cluster, matches!(read, Ok(None)), rule, "{read:?}");
    }
    // Whether the owner reports an incomplete handover makes no difference to the writer.
    let fault = if is_stopped { Fault::Stop(owner) } else { Fault::Crash(owner) };
    fault.inject(&cluster).await;
    cluster.heal();
    start(&cluster, owner).await;
    all_settled(&cluster, &all).await;
    eventually(&cluster, "a running writer delivers its write", DETECTION, async || {
        let reply = call(&cluster, owners[1], Consistency::All, &format!("EXISTS {kept}")).await;
        (reply != Ok(Reply::Integer(1))).then(|| format!("{reply:?}"))
    })
    .await;
    end(&cluster).await
}

async fn write(cluster: &Cluster, node: usize, command: &str) {
    succeeds(cluster, node, Consistency::One, command, "one owner is enough for a write").await;
}
