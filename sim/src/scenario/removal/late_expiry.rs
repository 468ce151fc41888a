//! A node changes the expiry of values just before their deletes reach it. That write arrives late at the deleter, whose
//! tombstones lack room. Without them, it would look like a renewal.

use super::*;

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "late-expiry",
    summary: "tombstones lack room while a concurrent change of the expiry is delayed: no value returns",
    evidence: &[WRITE, COLLECTED_TOMBSTONE],
    ..Scenario::on(NODES, |world, _| Box::pin(script(world)))
};

const NODES: usize = 2;
/// Long enough for replication, and for several rounds of removal.
const PAUSE: Duration = Duration::from_secs(5);
/// Longer than a round of removal, so that the renewer reports a time after the deletes.
const RENEW_AFTER: Duration = Duration::from_millis(700);
const DELETE_DELAY: Duration = Duration::from_millis(900);
/// Shorter than a tombstone stays if it has room.
const EXPIRY_DELAY: Duration = Duration::from_secs(2);
const TTL_MS: u64 = 3_600_000;

async fn script(world: World) -> Figures {
    let tuning = Tuning { tombstones_limit: 1, ..Tuning::default() };
    let cluster = settled_cluster(world, NODES, tuning).await;

    let mut renewed = 0;
    // A sync session may overtake the delayed batches of a round.
    for round in 0..6 {
        match race(&cluster, round).await {
            Ok(count) => renewed += count,
            Err(error) => cluster.violation(SERVES_CLIENTS, error.to_string()),
        }
    }
    check_removal(&cluster, &cluster.running(), Duration::ZERO).await;
    Figures { acked_writes: renewed, ..end(&cluster).await }
}

/// Returns the number of values whose expiry was changed before their delete arrived.
async fn race(cluster: &Cluster, round: usize) -> Result<u64, Failed> {
    let deleter = cluster.cache(0).ok_or(Failed::Closed)?;
    let renewer = cluster.engine(1).ok_or(Failed::Closed)?;
    let keys = [0, 1, 2, 3].map(|number| format!("raced-{round}-{number}"));
    for key in &keys {
        deleter.set(key.clone(), "value").await?;
    }
    pass(cluster, PAUSE).await;

    cluster.delay_next(1, FaultPoint::Batch, DELETE_DELAY);
    for key in &keys {
        deleter.engine().delete(key.as_bytes())?;
    }
    sleep(RENEW_AFTER).await;

    cluster.delay_next(1, FaultPoint::Batch, EXPIRY_DELAY);
    let mut count = 0;
    for key in &keys {
        count += u64::from(renewer.expire_at(key.as_bytes(), Some(renewer.now_ms() + TTL_MS))?);
    }

    // A repair may soon remove a value that has returned.
    let until = Instant::now() + PAUSE;
    while Instant::now() < until {
        if let Some(key) = keys.iter().find(|key| deleter.engine().exists(key.as_bytes())) {
            cluster.violation("deleted keys do not return", key.as_str());
            break;
        }
        sleep(Duration::from_millis(5)).await;
    }
    Ok(count)
}
