//! Probes of the three ways in which a write reaches its owners: replication, read repair and anti-entropy.

use rumour::placement::SLOTS;

use super::*;
use crate::workload::Session;

/// The bytes that a replicated entry may take on the wire besides its value.
const ENTRY_BYTES_MAX: u64 = 120;
/// The bytes of acknowledgements and of the background traffic that may fall into a short measurement.
pub(super) const NOISE_BYTES_MAX: u64 = 20_000;
/// How long QUIC delays the acknowledgement of a single packet. An earlier partition may have shrunk the congestion
/// window to that size.
const LONE_PACKET_DELAY: Duration = Duration::from_millis(25);

/// Returns the number of copies that a node must send for its writes.
fn copies_owed(stage: &Stage, writer: usize, written: &[Written]) -> u64 {
    written.iter().flat_map(|one| stage.cluster.owners_of(&one.key)).filter(|owner| *owner != writer).count()
        as u64
}

/// Describes a node that still has changes in its queues.
pub(super) fn undrained(stage: &Stage) -> Option<String> {
    stage.engines().find_map(|(node, engine)| {
        let queued = engine.status().replication.queued;
        (queued > 0).then(|| format!("{} has {queued} keys queued", node_name(node)))
    })
}

/// A burst of writes reaches each owner once, promptly, in batches, and without the help of anti-entropy.
pub(super) async fn probe_delivery(stage: &mut Stage) -> Checked {
    const RULE: &str = "replication sends each write once to each owner";
    let [writer] = stage.pick();
    let count = stage.rng.random_range(1..=stage.cluster.tuning().outbox_keys_limit);
    let value_bytes = stage.rng.random_range(1..=30_000 / count);
    let meter = stage.cluster.meter();
    let written = stage.write_burst(writer, count, value_bytes)?;
    let bound = stage.trips(8) + if stage.has_had_faults { LONE_PACKET_DELAY } else { Duration::ZERO };
    stage.within("writes are replicated promptly", bound, || stage.undelivered(&written)).await?;
    stage.within("queues drain", stage.trips(3), || undrained(stage)).await?;
    let (work, copies) = (meter.read(), copies_owed(stage, writer, &written));
    work.require(RULE, Count::Replicated, copies..=copies)?;
    work.require(RULE, Count::Applied, copies..=copies)?;
    let bytes_max = copies * (value_bytes as u64 * 11 / 10 + ENTRY_BYTES_MAX) + NOISE_BYTES_MAX;
    work.require(RULE, Count::Bytes, 0..=bytes_max)?;
    work.require("a burst is sent in batches", Count::Datagrams, 0..=bytes_max / 400)?;
    work.require_none(RULE, &[Count::SyncReceived, Count::Conflicts])?;
    check_wait(stage, writer).await?;
    check_delta(stage, writer).await?;
    stage.check_undisturbed(&meter)
}

/// Checks that `WAIT` returns as soon as the other owners have a write, and not before.
async fn check_wait(stage: &mut Stage, writer: usize) -> Checked {
    const RULE: &str = "a client can wait for the owners of its write";
    let (key, engine) = (stage.key_of("awaited", &[writer])?, stage.engine(writer)?.remembering());
    engine.set(key.as_bytes(), "value".into(), SetOptions::default())?;
    let (began, others) = (Instant::now(), stage.cluster.owners_of(&key).len() - 1);
    let holders = engine.wait_for(others, Some(Duration::from_secs(1))).await;
    require_in(RULE, "holders", holders as u64, others as u64..=others as u64)?;
    require_elapsed(RULE, began, Duration::ZERO..=stage.trips(2))?;
    let lacking = stage.undelivered(&[Written { key, value: "value".into() }]);
    require(lacking.is_none(), RULE, || lacking.unwrap_or_default())
}

/// Checks that small changes of a large set do not send the whole set.
async fn check_delta(stage: &mut Stage, writer: usize) -> Checked {
    const MEMBERS: usize = 20;
    const MEMBER_BYTES: usize = 1_500;
    let (key, cache) = (stage.key_of("+set", &[writer])?, stage.cache(writer)?);
    for member in 0..MEMBERS {
        cache.set_of(key.clone()).insert(format!("{member:.<MEMBER_BYTES$}")).await?;
    }
    // Earlier losses may have shrunk the congestion window to two packets.
    let trips = if stage.has_had_faults { MEMBERS as u64 / 2 } else { 0 };
    stage.within("queues drain", stage.trips(6 + trips), || undrained(stage)).await?;
    let meter = stage.cluster.meter();
    for member in 0..3 {
        cache.set_of(key.clone()).insert(member.to_string()).await?;
        sleep(stage.trips(1)).await;
    }
    let work = meter.read();
    // A periodic session that meets a delta in flight sends the set, which is too small to be compared in parts.
    let synced_bytes = work.get(Count::SyncSent) * (MEMBERS * MEMBER_BYTES) as u64;
    work.require(
        "a change of a collection travels as a delta",
        Count::Bytes,
        0..=NOISE_BYTES_MAX + synced_bytes,
    )
}

/// An owner misses writes because its link to their writer is down. Reads at another owner bring it up to date.
pub(super) async fn probe_read_repair(stage: &mut Stage) -> Checked {
    let [writer, reader, behind] = stage.pick();
    let key = stage.key_of("repaired", &[reader, behind])?;
    let value_bytes = *[10, 1_000, 20_000].choose(&mut stage.rng).unwrap_or(&10);
    // Only a read at `All` is certain to ask the owner that is behind, and the writer cannot reach that one.
    let all = stage.cache(reader)?.with(Consistency::All);
    if stage.rng.random() {
        all.set(key.clone(), "older").await?;
    }
    stage.cluster.cut(Cut::BothWays, &[writer], &[behind]);
    let written = [stage.write(writer, key.clone(), value_bytes)?];
    sleep(stage.trips(4)).await;
    let read = all.get(&key).await?;
    let is_latest = read.as_ref() == Some(&written[0].value) || stage.was_evicted(&key);
    require(is_latest, "quorum reads return the latest copy", || format!("{key} at {}", node_name(reader)))?;
    let rule = "a quorum read repairs the replicas that it found behind";
    // Only the largest value needs several packets.
    let further_packets = (stage.trips(1) + LONE_PACKET_DELAY) * (value_bytes / 1_400) as u32;
    stage.within(rule, stage.trips(4) + further_packets, || stage.undelivered(&written)).await?;
    stage.cluster.join_sides();
    stage.within("queues drain", Duration::from_secs(2), || undrained(stage)).await?;

    let (meter, quorum) = (stage.cluster.meter(), stage.cache(reader)?.with(Consistency::Quorum));
    const READS: u64 = 10;
    for _ in 0..READS {
        quorum.get(&key).await?;
    }
    if stage.was_evicted(&key) {
        return Ok(());
    }
    let (work, asked) = (meter.read(), READS * (stage.cluster.owners_of(&key).len() as u64 / 2));
    work.require("a quorum read asks only a majority", Count::ReadRequests, asked..=asked)?;
    work.require_none("a read of equal replicas repairs nothing", &[Count::ReadRepairs, Count::Replicated])?;
    work.require("a read of equal replicas transfers no value", Count::Bytes, 0..=5 * NOISE_BYTES_MAX)
}

/// A node is silent for too short a time to be suspected. Quorums do not wait for it, the writer reports what
/// it owes, and replication delivers that afterwards.
pub(super) async fn probe_short_outage(stage: &mut Stage) -> Checked {
    const REPORTED: &str = "a node reports what a silent peer lacks";
    const LAG_RESOLUTION_MS: u64 = 400;
    /// Enough prompt answers to halve the estimate of an owner's delay.
    const WARM_UP_READS: usize = 70;
    let [writer, silent] = stage.pick();
    let keys: Vec<String> = (0..3).map(|_| stage.key_of("owed", &[silent])).collect::<Result<_, _>>()?;
    // A read asks another owner after three times the usual delay, and the bound below assumes one round trip for that.
    if stage.has_slowed_reads {
        let all = stage.cache(writer)?.with(Consistency::All);
        for _ in 0..WARM_UP_READS {
            all.get_many(&keys[1..]).await?;
        }
    }
    await_idle_links(stage).await;
    let (meter, began) = (stage.cluster.meter(), Instant::now());
    stage.cluster.stall(silent);
    let (cache, mut written) = (stage.cache(writer)?, Vec::new());
    let owed = stage.write(writer, keys[0].clone(), 100)?;
    // A full node waits a while for every owner if a copy may be stale.
    let bound = stage.trips(6) + Duration::from_millis(if stage.is_full() { 350 } else { 40 });
    for key in &keys[1..] {
        let (began, quorum) = (Instant::now(), cache.with(Consistency::Quorum));
        quorum.set(key.clone(), key.clone()).await?;
        quorum.get(key).await?;
        // A node that does not own the key tries the silent owner, and then one that does the same.
        let bound = if stage.cluster.owners_of(key).contains(&writer) { bound } else { 2 * bound };
        require_elapsed("one silent owner does not delay quorums", began, Duration::ZERO..=bound)?;
        written.push(Written { key: key.clone(), value: key.clone().into() });
    }
    written.push(owed);
    sleep(stage.rng.millis(500..900)).await;
    let (status, waited_ms) = (cache.engine().status(), began.elapsed().as_millis() as u64);
    let own =
        1 + keys[1..].iter().filter(|key| stage.cluster.owners_of(key).contains(&writer)).count() as u64;
    require_in(REPORTED, "queued keys", status.replication.queued, own..=own)?;
    let rule = "lag";
    require_in(
        REPORTED,
        rule,
        status.replication.lag_ms,
        waited_ms.saturating_sub(LAG_RESOLUTION_MS)..=waited_ms + 1,
    )?;
    let others = stage.setup.nodes as u64 - 1;
    let rule = "peers that are up to date";
    require_in(REPORTED, rule, cache.engine().up_to_date() as u64, others - 1..=others - 1)?;
    stage.cluster.resume(silent);
    let rule = "replication resumes after a short outage";
    stage.within(rule, Duration::from_secs(1), || stage.undelivered(&written)).await?;
    stage.within("queues drain", Duration::from_secs(1), || undrained(stage)).await?;
    stage.check_members_unchanged(&meter)?;
    check_all_fails(stage, writer, silent, &keys[0]).await
}

/// Checks that an operation at `All` waits for a silent owner, and then fails and is counted.
async fn check_all_fails(stage: &mut Stage, node: usize, silent: usize, key: &str) -> Checked {
    const RULE: &str = "an operation at All needs every owner";
    await_idle_links(stage).await;
    let (meter, began, all) =
        (stage.cluster.meter(), Instant::now(), stage.cache(node)?.with(Consistency::All));
    stage.cluster.stall(silent);
    let outcome = match stage.rng.random_range(0..3) {
        0 => all.get(key).await.map(drop),
        1 => all.set(key.to_owned(), "refused").await.map(drop),
        _ => all.invalidate_tag("unused").await,
    };
    stage.cluster.resume(silent);
    require(matches!(outcome, Err(CacheError::NoQuorum { .. })), RULE, || format!("{outcome:?}"))?;
    let patience = stage.cluster.tuning().consistency_patience;
    // A node that does not own the key may try the silent owner first.
    let forwarding = if stage.cluster.owners_of(key).contains(&node) {
        Duration::ZERO
    } else {
        stage.trips(12) + Duration::from_millis(100)
    };
    require_elapsed(RULE, began, patience..=patience + stage.trips(1) + forwarding)?;
    meter.read().require(RULE, Count::FailedOperations, 1..=1)
}

/// An owner that has just replied is sent updates without a probe, and those must wait for it if it falls silent.
async fn await_idle_links(stage: &Stage) {
    sleep(stage.trips(4) + Duration::from_millis(20)).await;
}

/// A burst overflows the queues. Anti-entropy delivers the rest at once, at a cost that depends on the number
/// of differences and not on the number of keys.
pub(super) async fn probe_overflow(stage: &mut Stage) -> Checked {
    const RULE: &str = "anti-entropy transfers only the differences";
    let [writer] = stage.pick();
    let shared = if stage.is_full() { 0 } else { stage.rng.random_range(0..800) };
    stage.write_paced(writer, shared, 10).await?;
    let limit = stage.cluster.tuning().outbox_keys_limit;
    let count = limit + (1 << stage.rng.random_range(0..9));
    let meter = stage.cluster.meter();
    let written = stage.write_burst(writer, count, 10)?;
    let is_owed =
        |node: usize| written.iter().filter(|one| stage.cluster.owners_of(&one.key).contains(&node)).count();
    let others = stage.cluster.running_but(&[writer]);
    let left: u64 = others.into_iter().map(|node| is_owed(node).saturating_sub(limit) as u64).sum();
    // Foreign writes get extra room.
    let least = if stage.cluster.owners() < stage.setup.nodes { 0 } else { left };
    meter.read().require("a queue overflows exactly at its limit", Count::Overflowed, least..=left)?;
    let bound = Duration::from_secs(1) + stage.trips(40);
    stage.within("anti-entropy follows an overflow at once", bound, || stage.undelivered(&written)).await?;
    sleep(bound).await;
    let work = meter.read();
    // Evicted keys are differences too.
    if !stage.is_full() {
        work.require(RULE, Count::SyncReceived, 0..=left)?;
        work.require(RULE, Count::SyncSent, 0..=2 * left)?;
    }
    work.require_none("sessions succeed on healthy links", &[Count::FailedSessions, Count::Refusals])?;
    // With few keys or many differences, a list of all keys is cheaper than a search.
    if shared > 200 + 8 * (count - limit) {
        work.require(RULE, Count::SYNC_REQUESTS, 0..=8 * work.get(Count::Sessions))?;
        work.require(RULE, Count::ListedSlots, 0..=SLOTS as u64 / 4)?;
    }
    stage.check_members_unchanged(&meter)
}

/// A node that cannot reach the owners takes more writes than its queues hold. No owner can get them through
/// anti-entropy, so the node must keep them all.
pub(super) async fn probe_foreign_writes(stage: &mut Stage) -> Checked {
    const RULE: &str = "a node keeps foreign writes until an owner has them";
    let ([writer], prefix) = (stage.pick(), stage.name("foreign"));
    let (cache, limit) = (stage.cache(writer)?, stage.cluster.tuning().outbox_keys_limit);
    let keys = (0..).map(|number| format!("{prefix}{number}"));
    let keys = keys.filter(|key| !cache.engine().holds(key.as_bytes())).take(2 * limit);
    let (meter, mut written) = (stage.cluster.meter(), Vec::new());
    stage.cluster.stall(writer);
    for key in keys {
        let padding = if stage.rng.random_ratio(1, 50) { 20_000 } else { 0 };
        let value = format!("{key}{}", ".".repeat(padding));
        Session::draw(&cache, Consistency::One, &mut stage.rng).set(&key, &value, &[]).await?;
        written.push(Written { key, value: value.into() });
    }
    sleep(stage.rng.millis(100..900)).await;
    stage.cluster.resume(writer);
    // The writes that overflowed are offered again in later passes.
    let bound = 2 * stage.cluster.tuning().sync_interval;
    stage.within(RULE, bound, || stage.undelivered(&written).or_else(|| undrained(stage))).await?;
    stage.check_members_unchanged(&meter)
}

/// A node that founds its own cluster trusts its own clock, which is far ahead. Its peers refuse its changes at first,
/// and receive them once their timestamps are no longer in the future.
pub(super) async fn probe_future_stamps(stage: &mut Stage) -> Checked {
    const RULE: &str = "refused changes are sent again";
    const AHEAD: Duration = Duration::from_secs(20);
    let ([writer], loner, members) = (stage.pick(), stage.setup.nodes, stage.cluster.running());
    let invalidated = [Written { key: stage.name("tagged"), value: "value".into() }];
    let tag = &invalidated[0].key;
    stage.cache(writer)?.set(tag.clone(), "value").tags([tag]).await?;
    stage.cluster.cut(Cut::BothWays, &[loner], &members);
    stage.cluster.set_clock(loner, AHEAD.as_millis() as i64);
    stage.cluster.check_start(loner, stage.cluster.start_impatient(loner).await);
    stage.announce_redis(loner)?;
    stage.cluster.wait_until_serving(loner).await;
    let (meter, began, written) = (stage.cluster.meter(), Instant::now(), stage.write_burst(loner, 5, 10)?);
    stage.cluster.join_sides();
    // A node forgets its invalidations at once while it is alone.
    while stage.engine(loner)?.members().len() == 1 && began.elapsed() < AHEAD / 2 {
        stage.cache(loner)?.invalidate_tag(tag).await?;
        sleep(Duration::from_millis(1)).await;
    }
    sleep(AHEAD / 2).await;
    stage.cluster.correct_clocks();
    let bound = AHEAD + stage.cluster.tuning().rebalance_after;
    let is_spread = |one: &Written| members.iter().any(|node| stage.stored(*node, &one.key).is_some());
    stage
        .within(RULE, bound, || written.iter().find(|one| !is_spread(one)).map(|one| one.key.clone()))
        .await?;
    let earliest = AHEAD - 2 * stage.cluster.tuning().max_clock_skew;
    require_elapsed("timestamps from the future are refused", began, earliest..=Duration::MAX)?;
    meter.read().require("timestamps from the future are refused", Count::Refusals, 1..=u64::MAX)?;
    let pending = || stage.unsettled().or_else(|| stage.undelivered(&written)).or_else(|| undrained(stage));
    stage.within(RULE, bound, || stage.survivor(&invalidated).or_else(pending)).await?;
    stage.leave(loner).await
}
