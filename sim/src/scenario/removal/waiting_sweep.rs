//! A sweep of spent shares may need agreed watermarks. While it waits, nodes must exchange them in every sync session,
//! even without tombstones.

use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "waiting-sweep",
    summary: "the agreed time keeps advancing while a sweep of spent shares waits",
    ..Scenario::on(NODES, |world, _| Box::pin(script(world)))
};

const NODES: usize = 2;
/// The writers' reports count only after twice this time. Until then, only watermarks advance the agreed time.
const SKEW: Duration = Duration::from_secs(20);
/// Long enough for the watermarks to pass the reports from the cluster's start.
const IDLE: Duration = Duration::from_secs(240);
/// A third of the interval at which idle nodes exchange watermarks.
const STEP: Duration = Duration::from_secs(10);

async fn script(world: World) -> Figures {
    let tuning = Tuning { sync_interval: SECOND, max_clock_skew: SKEW, ..Tuning::default() };
    let cluster = settled_cluster(world, NODES, tuning).await;
    pass(&cluster, IDLE).await;

    // The key stays, so it leaves no tombstone. A writer would drop the share at once if it removed the field itself.
    for (node, command) in
        [(0, "HSET +votes kept 1"), (0, "HINCRBY +votes field 5"), (1, "HDEL +votes field")]
    {
        succeeds(&cluster, node, Consistency::One, command, SERVES_CLIENTS).await;
        pass(&cluster, SECOND).await;
    }

    let agreed_ms = || cluster.engine(0).map_or(0, |engine| engine.status().collection.agreed_ms);
    for _ in 0..3 {
        let before_ms = agreed_ms();
        pass(&cluster, STEP).await;
        require(&cluster, agreed_ms() > before_ms, "watermarks spread while a sweep waits", || {
            format!("the agreed time has not passed {before_ms} within {STEP:?}")
        });
    }
    cluster.check_shares_are_dropped().await;
    end(&cluster).await
}
