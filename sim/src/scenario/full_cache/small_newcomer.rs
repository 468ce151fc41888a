//! A joining node evicts writes that were made before their writer knew the new configuration. The earlier owners were
//! sent those writes too, so it owes them no purge.

use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "small-newcomer",
    summary: "a small node evicts the writes that were in flight as it joined: it purges no earlier owner",
    evidence: &[EVICTION],
    ..Scenario::on(4, |world, _| {
        play(cluster_of(&world, &[LARGE, LARGE, LARGE, SMALL], Tuning::default()), steps)
    })
};

const WRITER: usize = 0;
const NEWCOMER: usize = 3;
/// The writes outlast the admission, but end before a repair gives up waiting for their confirmations.
const WRITES: usize = 110;
const WRITES_BEFORE_START: usize = 20;
const WRITE_PAUSE: Duration = Duration::from_millis(5);
const VALUE_BYTES: usize = 6_000;

async fn steps(cluster: &Cluster) -> Result<(), Setback> {
    found(cluster, 3).await;
    let writer = cluster.try_cache(WRITER)?;
    let meter = cluster.meter();
    // The new configuration overtakes the writes on this link.
    cluster.slow_down(WRITER, NEWCOMER, Some(LinkFaults::latency(30)));
    for number in 0..WRITES {
        if number == WRITES_BEFORE_START {
            start(cluster, NEWCOMER).await;
        }
        writer.set(format!("filler-{number}"), vec![b'.'; VALUE_BYTES]).await?;
        sleep(WRITE_PAUSE).await;
    }
    all_settled(cluster, &cluster.running()).await;
    sleep(SPREAD).await;
    let purges = meter.read().get(Count::Purges);
    let rule = "a joining node purges no owner that has every write";
    ensure!(cluster, purges == 0, rule, "{purges} purges were applied");
    Ok(())
}
