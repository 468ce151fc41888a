//! Probes of the removal of tombstones and invalidations.

use super::losses::DETECTION_BOUND;
use super::stage::REMOVES;
use super::*;

/// Tombstones are kept at least until older messages can no longer be in flight.
const REMOVAL_DELAY_MIN: Duration = Duration::from_secs(3);
/// The time in which a node that returns is reconnected and has synced with its peers.
const RETURN_BOUND: Duration = Duration::from_secs(30);

/// Tombstones and invalidations are removed in time. They wait for old messages, and for an absent member until its
/// loss is accepted.
pub(super) async fn probe(stage: &mut Stage) -> Checked {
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
        stage.cluster.cut(Cut::BothWays, &[away], &stage.cluster.running_but(&[away]));
    }
    let (meter, began, cache) = (stage.cluster.meter(), Instant::now(), stage.cache(deleter)?);
    cache.delete_many(deleted[1..].iter().map(|one| &one.key)).await?;
    cache.invalidate_prefix(deleted[0].key.clone()).await?;
    cache.invalidate_tag("unused").await?;
    if is_away {
        check_absence(stage, deleter, away, began).await?;
        stage.cluster.join_sides();
        let rule = "a member that returns learns of deletes";
        stage.within(rule, RETURN_BOUND, || stage.survivor(&deleted)).await?;
        stage.await_removal(RETURN_BOUND + REMOVAL_BOUND).await?;
    } else {
        let (watch, key) = (stage.cluster.watch(deleter), deleted[1].key.as_bytes());
        let is_kept =
            || watch.iter().all(|watch| watch.replica(|replica| replica.entries().contains_key(key)));
        stage.within(REMOVES, REMOVAL_BOUND, || is_kept().then(|| node_name(deleter))).await?;
        // A full node evicts tombstones.
        if !stage.is_full() {
            let rule = "tombstones outlive the messages in flight";
            require_elapsed(rule, began, REMOVAL_DELAY_MIN..=Duration::MAX)?;
        }
        stage.await_removal(REMOVAL_BOUND.saturating_sub(began.elapsed())).await?;
    }
    if !is_away {
        check_values(stage, &kept, &deleted, &[]).await?;
        return stage.check_undisturbed(&meter);
    }
    // The member may have been removed and admitted again. A node reads from other owners while it copies slots.
    let copying = Vec::from_iter(stage.engines().filter_map(|(node, engine)| {
        let slots = engine.status().slots;
        (slots.served < slots.held).then_some(node)
    }));
    check_values(stage, &kept, &deleted, &copying).await?;
    stage.within("a member that returns catches up", RETURN_BOUND, || stage.unsettled()).await?;
    check_values(stage, &kept, &deleted, &[]).await
}

async fn check_values(stage: &Stage, kept: &[Written], deleted: &[Written], copying: &[usize]) -> Checked {
    let undelivered = || stage.undelivered_except_to(copying, kept);
    stage.within("collection removes no live value", Duration::ZERO, undelivered).await?;
    stage.within("deleted keys stay deleted", Duration::ZERO, || stage.survivor(deleted)).await
}

/// Checks that the records written at `began` wait for the member that is `away`, but not for ever.
async fn check_absence(stage: &mut Stage, deleter: usize, away: usize, began: Instant) -> Checked {
    sleep(DETECTION_BOUND + REMOVAL_BOUND).await;
    let status = stage.engine(deleter)?.status();
    let is_waiting = status.collection.waiting_for.iter().any(|node| node.as_str() == node_name(away));
    // A full node evicts tombstones, and all its peers may lag as much as the absent one.
    let are_kept = stage.is_full() || is_waiting && status.tombstones >= 10;
    let rule = "an absent member delays removal";
    require(are_kept && status.collection.invalidations >= 2, rule, || format!("{:?}", status.collection))?;
    if stage.rng.random_ratio(2, 3) {
        return Ok(());
    }
    let bound = (DETECTION_BOUND + ACCEPT_LOSS_AFTER + REMOVAL_BOUND).saturating_sub(began.elapsed());
    // The absent member wrote the deleted values just before it went, so their records may have to stay.
    let waiting = || {
        let mut staying =
            stage.engines().filter(|(node, _)| *node != away).map(|(_, engine)| engine.status());
        let waiting = staying.find(|status| {
            status.tombstones > status.collection.kept || status.collection.invalidations > 0
        })?;
        Some(format!("{} has {} tombstones: {:?}", waiting.node, waiting.tombstones, waiting.collection))
    };
    stage.within("an absent member delays removal only until its loss is accepted", bound, waiting).await
}

/// More keys are deleted than tombstones fit, while a member is away. It drops those keys when it returns, and
/// keeps what it wrote meanwhile.
pub(super) async fn probe_forced_out(stage: &mut Stage) -> Checked {
    let [deleter, away] = stage.pick();
    let limit = stage.cluster.tuning().tombstones_limit;
    let deleted = stage.write_paced(deleter, 5 * limit, 10).await?;
    stage.cluster.cut(Cut::BothWays, &[away], &stage.cluster.running_but(&[away]));
    let (kept, cache) = (stage.write_burst(away, 10, 10)?, stage.cache(deleter)?);
    for Written { key, .. } in &deleted {
        cache.delete(key).await?;
        sleep(stage.trips(1)).await;
    }
    let crowded = || {
        let dead = cache.engine().status().tombstones;
        (dead > limit as u64).then(|| format!("{dead} kept, {limit} allowed"))
    };
    stage.within("tombstones are bounded", DETECTION_BOUND + REMOVAL_BOUND, crowded).await?;
    sleep(Duration::from_secs(stage.rng.random_range(0..20))).await;
    stage.cluster.join_sides();
    let rule = "a member that returns learns of deletes";
    stage.within(rule, 2 * RETURN_BOUND, || stage.survivor(&deleted)).await?;
    stage.within("writes during an absence are kept", RETURN_BOUND, || stage.undelivered(&kept)).await
}
