//! Probes of the removal of tombstones and invalidations.

use std::time::Duration;

use rand::Rng;
use tokio::time::{Instant, sleep};

use super::stage::{Stage, Written, require_elapsed};
use crate::check::{Checked, require, require_in};
use crate::cluster::{Cut, node_name};

/// Tombstones are kept at least until older messages can no longer be in flight.
const COLLECTION_DELAY_MIN: Duration = Duration::from_secs(30);
const COLLECTION_BOUND: Duration = Duration::from_secs(90);
/// The time in which a node that returns is reconnected and has synced with its peers.
const RETURN_BOUND: Duration = Duration::from_secs(30);

/// Tombstones and invalidations are removed in time, but not while an absent member or an old message could
/// revive their keys.
pub(super) async fn probe(stage: &mut Stage) -> Checked {
    const RULE: &str = "a healthy cluster collects tombstones and invalidations";
    let [deleter, away] = stage.pick();
    let kept = stage.write_paced(away, 10, 10).await?;
    let mut deleted = Vec::new();
    for _ in 0..10 {
        let key = stage.key_of("deleted", &[deleter, away])?;
        deleted.push(stage.write(away, key, 10)?);
    }
    sleep(stage.trips(2)).await;
    let is_away = stage.rng.random_ratio(1, 3);
    if is_away {
        stage.has_had_faults = true;
        stage.cluster.cut(Cut::BothWays, &[away], &stage.others(away));
    }
    let (meter, began, cache) = (stage.cluster.meter(), Instant::now(), stage.cache(deleter)?);
    cache.remove_many(deleted[1..].iter().map(|one| &one.key)).await?;
    cache.invalidate_prefix(deleted[0].key.clone()).await?;
    cache.invalidate_tag("unused").await?;
    if is_away {
        sleep(COLLECTION_BOUND).await;
        let status = cache.engine().status();
        let is_waiting = status.collection.waiting_for.iter().any(|node| node.as_str() == node_name(away));
        // A full node evicts tombstones, and all its peers may lag as much as the absent one.
        let are_kept = stage.is_full() || is_waiting && status.tombstones >= 10;
        require(
            are_kept && status.collection.invalidations >= 2,
            "an absent member blocks collection",
            || format!("{:?}", status.collection),
        )?;
        stage.cluster.join_sides();
        stage
            .within("a member that returns learns of deletes", RETURN_BOUND, || stage.survivor(&deleted))
            .await?;
    } else if !stage.is_full() {
        let (watch, key) = (stage.cluster.watch(deleter), deleted[1].key.as_bytes());
        let is_kept =
            || watch.iter().all(|watch| watch.replica(|replica| replica.entries().contains_key(key)));
        stage.within(RULE, COLLECTION_BOUND, || is_kept().then(|| node_name(deleter))).await?;
        require_elapsed(
            "tombstones outlive the messages in flight",
            began,
            COLLECTION_DELAY_MIN..=Duration::MAX,
        )?;
    }
    let remaining = || {
        stage.engines().find_map(|(node, engine)| {
            let status = engine.status();
            (status.tombstones + status.collection.invalidations > 0).then(|| {
                format!("{} has {} tombstones: {:?}", node_name(node), status.tombstones, status.collection)
            })
        })
    };
    stage
        .within(RULE, COLLECTION_BOUND + if is_away { RETURN_BOUND } else { Duration::ZERO }, remaining)
        .await?;
    stage.within("collection removes no live value", Duration::ZERO, || stage.undelivered(&kept)).await?;
    stage.within("deleted keys stay deleted", Duration::ZERO, || stage.survivor(&deleted)).await?;
    if is_away { Ok(()) } else { stage.check_undisturbed(&meter) }
}

/// More keys are deleted than tombstones fit, while a member is away. It drops those keys when it returns, and
/// keeps what it wrote meanwhile.
pub(super) async fn probe_forced_out(stage: &mut Stage) -> Checked {
    let [deleter, away] = stage.pick();
    let limit = stage.cluster.tuning().tombstones_limit;
    let deleted = stage.write_paced(deleter, 5 * limit, 10).await?;
    // A node drops a key on a peer's word only if it knows that the peer has had that key.
    sleep(COLLECTION_DELAY_MIN + 2 * stage.cluster.tuning().sync_interval).await;
    stage.cluster.cut(Cut::BothWays, &[away], &stage.others(away));
    let (kept, cache) = (stage.write_burst(away, 10, 10)?, stage.cache(deleter)?);
    for Written { key, .. } in &deleted {
        cache.delete(key).await?;
        sleep(stage.trips(1)).await;
    }
    sleep(Duration::from_secs(stage.rng.random_range(2..20))).await;
    let status = cache.engine().status();
    require_in("tombstones are bounded", "tombstones", status.tombstones, 0..=limit as u64)?;
    stage.cluster.join_sides();
    stage
        .within("a member that returns learns of deletes", 2 * RETURN_BOUND, || stage.survivor(&deleted))
        .await?;
    stage.within("writes during an absence are kept", RETURN_BOUND, || stage.undelivered(&kept)).await
}
