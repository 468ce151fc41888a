//! The leader of the lock group is isolated, and does not learn that the other voters have replaced it.

use super::locks::play;
use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "deposed-leader",
    summary: "an isolated leader is replaced, and a register changes: the former leader does not return the old value",
    ..Scenario::on(NODES, |world, _| Box::pin(play(world, NODES, read_at_former_leader)))
};

const NODES: usize = 3;
/// Time in which the other voters elect a leader.
const ELECTION: Duration = Duration::from_secs(3);

async fn read_at_former_leader(cluster: &Cluster, leader: usize) -> Option<()> {
    let at_leader = cluster.cache(leader)?.register("register");
    let at_follower = cluster.cache((leader + 1) % NODES)?.register("register");
    let version = at_leader.compare_and_set(0, "old").await.ok()??;
    cluster.isolate(leader);
    pass(cluster, ELECTION).await;
    at_follower.compare_and_set(version, "new").await.ok()??;
    let read = at_leader.get().await;
    ensure!(cluster, read.is_err(), "a read needs a majority of the voters", "{read:?}");
    Some(())
}
