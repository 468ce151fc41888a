//! A snapshot is taken just as a stale owner returns. It must wait for the purge, or it would save the old
//! copies permanently.

use super::stale::{NEW_OR_MISS, NO_OLD_VALUE, STALE, WITNESS, WRITER, outdate};
use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "stale-snapshot",
    summary: "a snapshot is taken as an owner with outdated copies returns: starting from it restores none \
              of them",
    // A run fails unless its keys were evicted and a snapshot was taken.
    evidence: &[],
    ..Scenario::on(3, |world, _| play(cluster_of(&world, &[SMALL, SMALL, LARGE], Tuning::default()), steps))
};

async fn steps(cluster: &Cluster) -> Result<(), Setback> {
    let mut rng = cluster.world().rng("events");
    let disk = SimDisk::new(cluster.world().rng("disk"), 1);
    cluster.add_stores(move |_, builder| {
        builder.snapshots(SnapshotSettings::in_storage(Arc::new(disk.clone())))
    });
    found(cluster, 3).await;
    let keys = keys(12);
    outdate(cluster, &keys, &[WRITER, WITNESS]).await?;
    // A purge takes several round trips.
    let latency_ms = rng.random_range(2..200);
    cluster.world().network().set_faults(LinkFaults::latency(latency_ms));
    reconnect(cluster, STALE);
    let requester = cluster.try_cache(rng.random_range(0..3))?;
    let until = Instant::now() + RECOVERY_BOUND;
    while !is_connected(cluster) || requester.engine().take_cluster_snapshot().await.is_err() {
        if Instant::now() >= until {
            return Err("no snapshot was taken".into());
        }
        sleep(Duration::from_millis(10)).await;
    }
    (0..3).for_each(|node| cluster.crash(node));
    cluster.world().network().heal();
    sleep(Duration::from_secs(5)).await;
    found(cluster, 3).await;
    expect_everywhere(cluster, &keys, NEW_OR_MISS, NO_OLD_VALUE).await;
    Ok(())
}

/// Whether every node lists all members as healthy. A snapshot need not wait for an unreachable owner.
fn is_connected(cluster: &Cluster) -> bool {
    let mut members = cluster.engines().flat_map(|engine| engine.members());
    members.all(|member| member.state == MemberState::Healthy)
}
