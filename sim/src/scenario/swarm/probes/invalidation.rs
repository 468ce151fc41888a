//! A probe of how fast invalidations spread and free memory, and of what they cost.

use super::*;
use crate::workload::{Scope, Session};

/// The time after which a node that cannot reach the origin of an invalidation receives it from another.
const RELAY_BOUND: Duration = Duration::from_millis(1_200);
/// The time of a pass over a small store, which a prefix or a pattern needs.
const PASS_BOUND: Duration = Duration::from_millis(700);

/// Every node reclaims exactly the matching values, promptly and without a read or a sync session.
pub(super) async fn probe(stage: &mut Stage) -> Checked {
    let [writer, origin, remote] = stage.pick();
    let (group, tag) = (stage.name("group"), stage.name("tag"));
    let scope = match stage.rng.random_range(0..4) {
        0 => Scope::Prefix(format!("{group}1/")),
        1 => Scope::Suffix(format!("/1{group}")),
        _ => Scope::Tag(format!("{tag}1")),
    };
    // The larger number needs several steps of the tag index.
    let count = if !stage.is_full() && stage.rng.random_ratio(1, 4) { 800 } else { 60 };
    let (cache, mut kept, mut hidden) = (stage.cache(writer)?, Vec::new(), Vec::new());
    for number in 0..count {
        let half = number % 2;
        let (key, tags) = (format!("{group}{half}/{number}/{half}{group}"), [format!("{tag}{half}")]);
        cache.set(key.clone(), "value").tags(&tags).await?;
        if scope.covers(&key, &tags) { &mut hidden } else { &mut kept }
            .push(Written { key, value: "value".into() });
        if number % 20 == 19 {
            sleep(stage.trips(3)).await;
        }
    }

    let meter = stage.cluster.meter();
    // In a full cluster, the listing of a routine session may fill a link's congestion window for a round trip.
    let (mut rule, mut bound) =
        ("invalidated values are reclaimed promptly", stage.trips(1 + u64::from(stage.is_full())));
    if !matches!(scope, Scope::Tag(_)) {
        bound += PASS_BOUND;
    }
    let is_relayed = stage.rng.random_ratio(1, 3);
    if is_relayed {
        stage.has_had_faults = true;
        stage.cluster.cut(Cut::BothWays, &[origin], &[remote]);
        (rule, bound) = ("invalidations are relayed", bound + RELAY_BOUND);
    }
    let mut session = Session::draw(&stage.cache(origin)?, Consistency::One, &mut stage.rng);
    session.invalidate(&scope, stage.rng.random_ratio(1, 4)).await?;
    stage.within(rule, bound, || stage.survivor(&hidden)).await?;
    stage.cluster.join_sides();
    stage.within("an invalidation spares other values", Duration::ZERO, || stage.undelivered(&kept)).await?;
    meter.read().require_none("an invalidation sends no tombstones", &[Count::Replicated])?;
    if is_relayed { Ok(()) } else { check_flood(stage, origin).await }
}

/// Checks that invalidations in quick succession share requests, and that the last one still arrives promptly.
async fn check_flood(stage: &mut Stage, origin: usize) -> Checked {
    const FLOOD: u64 = 200;
    let (cache, tag) = (stage.cache(origin)?, stage.name("flood"));
    cache.with(Consistency::All).set(tag.clone(), "value").tags([format!("{tag}{FLOOD}")]).await?;
    let meter = stage.cluster.meter();
    for number in 1..=FLOOD {
        cache.invalidate_tag(format!("{tag}{number}")).await?;
        sleep(Duration::from_millis(1)).await;
    }
    let hidden = [Written { key: tag, value: "value".into() }];
    let rule = "a batch of invalidations is sent promptly";
    stage.within(rule, stage.trips(2) + Duration::from_millis(25), || stage.survivor(&hidden)).await?;
    sleep(2 * RELAY_BOUND).await;
    let (nodes, rule) = (stage.setup.nodes as u64, "invalidations are sent in batches");
    meter.read().require(rule, Count::INVALIDATION_REQUESTS, 0..=(nodes - 1) * (FLOOD / 4 + 3 * nodes))?;
    stage.check_undisturbed(&meter)
}
