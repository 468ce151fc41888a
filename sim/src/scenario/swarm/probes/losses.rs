//! Probes of the failure of two nodes at once, which may be most of a slot's owners.

use super::*;

/// The time in which the members agree on the few configurations that follow a failure.
const RECOVERY_BOUND: Duration = Duration::from_secs(10);
/// The time until nodes count a silent member as down, or have reconnected to one that returned.
pub(super) const DETECTION_BOUND: Duration = Duration::from_secs(14);

/// Two nodes restart at once. The cluster recovers by itself, and keeps the data of the surviving owners.
pub(super) async fn probe_double_restart(stage: &mut Stage) -> Checked {
    let [one, other, writer] = stage.pick();
    let written = stage.write_paced(writer, 60, 100).await?;
    let lost = || stage.engine(writer).map(|engine| engine.status().membership.slots_lost);
    let lost_before = lost()?;
    stage.cluster.crash(one);
    stage.cluster.crash(other);
    stage.start(one).await?;
    stage.start(other).await?;
    stage.within("the survivors recover the cluster", RECOVERY_BOUND, || stage.unsettled()).await?;
    check_resumed(stage, writer, &written).await?;
    let allowed = match stage.cluster.owners().min(stage.setup.nodes) {
        ..=3 => 1..=u64::MAX,
        // Half of the owners overlap every quorum, but are no majority themselves.
        4 => 0..=u64::MAX,
        _ => 0..=0,
    };
    require_in("a loss is reported if a quorum may have been lost", "slots", lost()? - lost_before, allowed)
}

/// Two of five nodes are cut off. Exactly the slots that both own are suspended, until the nodes return or restart.
pub(super) async fn probe_suspension(stage: &mut Stage) -> Checked {
    const RULE: &str = "exactly the slots without a majority are suspended";
    let [one, other, writer] = stage.pick();
    let (engine, quorum) = (stage.engine(writer)?, stage.cache(writer)?.with(Consistency::Quorum));
    let written = stage.write_paced(writer, 60, 100).await?;
    let mut ranges = engine.slots();
    ranges.retain(|range| {
        [one, other].iter().all(|node| range.owners.iter().any(|owner| owner.as_str() == node_name(*node)))
    });
    let shared: BTreeSet<u16> = ranges.iter().flat_map(|range| range.first..=range.last).collect();
    let staying = Vec::from_iter(stage.cluster.running_but(&[one]).into_iter().filter(|node| *node != other));
    let (lost_before, rebalance_after) =
        (engine.status().membership.slots_lost, stage.cluster.tuning().rebalance_after);
    stage.cluster.cut(Cut::BothWays, &[one, other], &staying);
    let bound = DETECTION_BOUND + rebalance_after + RECOVERY_BOUND;
    let rule = "a majority removes the members that are down";
    stage.within(rule, bound, || stage.unsettled_among(&staying)).await?;
    let suspended = engine.status().membership.suspended.map_or(0, |suspended| suspended.slots);
    require_in(RULE, "slots", suspended, shared.len() as u64..=shared.len() as u64)?;
    for Written { key, .. } in &written[..20] {
        let (outcome, is_shared) = (quorum.get(key).await, shared.contains(&slot_of(key.as_bytes())));
        let is_right =
            if is_shared { matches!(outcome, Err(CacheError::NoQuorum { .. })) } else { outcome.is_ok() };
        require(is_right, RULE, || format!("{key}: {outcome:?}"))?;
    }

    let restarts = stage.rng.random();
    if restarts {
        for node in [one, other] {
            stage.cluster.crash(node);
            stage.start(node).await?;
        }
    }
    stage.cluster.join_sides();
    stage.within("members that return are admitted again", bound, || stage.unsettled()).await?;
    check_resumed(stage, writer, &written).await?;
    let (lost, expected) =
        (engine.status().membership.slots_lost - lost_before, if restarts { suspended } else { 0 });
    require_in("a loss is reported if a quorum may have been lost", "slots", lost, expected..=expected)
}

async fn check_resumed(stage: &Stage, reader: usize, written: &[Written]) -> Checked {
    let suspension = || {
        stage
            .engines()
            .find_map(|(_, engine)| engine.status().membership.suspended.map(|one| format!("{one:?}")))
    };
    let rule = "a suspension ends when its nodes are back";
    stage.within(rule, RECOVERY_BOUND, || suspension().or_else(|| stage.unsettled())).await?;
    let rule = "the surviving owners restore all copies";
    stage.within(rule, RECOVERY_BOUND, || stage.undelivered(written)).await?;
    stage.cache(reader)?.with(Consistency::Quorum).get_many(written.iter().map(|one| &one.key)).await?;
    Ok(())
}
