//! Slow and broken links between the voters of the lock group. A connected majority must keep granting locks.

use super::locks;
use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "lock-links",
    summary: "one voter is slow, links are broken, or a large value crosses narrow links: locks are still granted",
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes))).down_to(3)
};

const GRANT_BOUND: Duration = Duration::from_secs(4);
/// It outlasts two recoveries of a group without a leader.
const FAULT_TIME: Duration = Duration::from_secs(30);
const NARROW_BYTES_PER_S: u64 = 250_000;

#[derive(Debug, Clone, Copy, Serialize)]
enum Trouble {
    SlowLeader,
    SlowFollower,
    BrokenLink,
    /// The leader keeps only one follower, without which the others have no majority.
    HeldFollower,
    LargeValue,
}

/// Runs the scenario on a new cluster of at most `nodes` nodes. No other cluster may be running.
pub(super) async fn script(world: World, nodes: usize) -> Figures {
    use Trouble::{BrokenLink, HeldFollower, LargeValue, SlowFollower, SlowLeader};
    world.network().heal();
    let mut rng = world.rng("lock links");
    let nodes = nodes.min(pick(&mut rng, &[3, 3, 5]));
    let trouble = pick(&mut rng, &[SlowLeader, SlowLeader, SlowFollower, BrokenLink, LargeValue]);
    let trouble = if nodes == 5 && rng.random_ratio(1, 3) { HeldFollower } else { trouble };
    world.parameter("lock_links", (nodes, trouble));
    locks::play(world, nodes, async move |cluster, leader| {
        let follower = pick(&mut rng, &cluster.all_but(&[leader]));
        match trouble {
            SlowLeader => slow_voter(cluster, leader, &mut rng).await,
            SlowFollower => slow_voter(cluster, follower, &mut rng).await,
            BrokenLink => {
                let (cut, from, to) = pick(
                    &mut rng,
                    &[
                        (Cut::BothWays, leader, follower),
                        (Cut::OneWay, leader, follower),
                        (Cut::OneWay, follower, leader),
                    ],
                );
                check_grants(cluster, &[], async { cluster.cut(cut, &[from], &[to]) }).await;
            }
            HeldFollower => {
                let others = cluster.all_but(&[leader, follower]);
                let cut = async {
                    cluster.cut(Cut::BothWays, &[leader], &others);
                    cluster.isolate(others[0]);
                };
                check_grants(cluster, &[leader, others[0]], cut).await;
            }
            LargeValue => large_value(cluster, pick(&mut rng, &[leader, follower])).await?,
        }
        let generation = cluster.engines().filter_map(|engine| Some(engine.lock_status()?.generation)).max();
        ensure!(cluster, generation == Some(1), "a group with a majority is not recovered", "{generation:?}");
        cluster.heal();
        Some(())
    })
    .await
}

async fn slow_voter(cluster: &Cluster, slow: usize, rng: &mut SmallRng) {
    let round_trip_ms = pick(rng, &[300, 480, 600, 600, 900, 1_500, 3_000]);
    let outbound_ms = round_trip_ms * rng.random_range(0..=2) / 2;
    cluster.world().parameter("round_trip_and_outbound_ms", (round_trip_ms, outbound_ms));
    let slow_down = async {
        for other in cluster.all_but(&[slow]) {
            cluster.slow_down(slow, other, Some(LinkFaults::latency(outbound_ms)));
            cluster.slow_down(other, slow, Some(LinkFaults::latency(round_trip_ms - outbound_ms)));
        }
    };
    check_grants(cluster, &[slow], slow_down).await;
}

/// Writes and reads a value that takes seconds to cross each link.
async fn large_value(cluster: &Cluster, writer: usize) -> Option<()> {
    for from in 0..cluster.len() {
        for to in cluster.all_but(&[from]) {
            let bandwidth = NonZeroU64::new(NARROW_BYTES_PER_S);
            cluster.world().network().set_bandwidth(cluster.address(from), cluster.address(to), bandwidth);
        }
    }
    let mut value = vec![0_u8; 1_000_000];
    cluster.world().rng("large value").fill(&mut value[..]);
    let rule = "a large strong value crosses slow links";
    let written = cluster.cache(writer)?.register("large").compare_and_set(0, value.clone()).await;
    ensure!(cluster, matches!(written, Ok(Some(_))), rule, "the write returned {written:?}");
    let read = cluster.cache((writer + 1) % cluster.len())?.register("large").get().await;
    let read = read.map(|read| read.value.is_some_and(|read| read == value));
    ensure!(cluster, matches!(read, Ok(true)), rule, "the read returned {read:?}");
    check_grants(cluster, &[], async {}).await;
    Some(())
}

/// Takes locks at all nodes while a fault begins and lasts. The waits are bounded, except at the `excused` nodes.
async fn check_grants(cluster: &Cluster, excused: &[usize], fault: impl Future<Output = ()>) {
    let end = Instant::now() + FAULT_TIME;
    let clients = join_all((0..cluster.len()).map(|node| longest_wait(cluster, node, end)));
    let delayed_fault = async {
        sleep(cluster.world().rng("fault time").millis(1_000..2_000)).await;
        fault.await;
    };
    let (waits, ()) = join(clients, delayed_fault).await;
    cluster.world().parameter("longest_waits_ms", Vec::from_iter(waits.iter().map(Duration::as_millis)));
    for (node, wait) in waits.into_iter().enumerate().filter(|(node, _)| !excused.contains(node)) {
        ensure!(cluster, wait <= GRANT_BOUND, "a connected majority grants locks", "n{node} waited {wait:?}");
    }
}

async fn longest_wait(cluster: &Cluster, node: usize, end: Instant) -> Duration {
    let mut rng = cluster.world().rng(&format!("lock client {node}"));
    let Some(cache) = cluster.cache(node) else { return Duration::MAX };
    let mut longest = Duration::ZERO;
    let mut asked = Instant::now();
    while Instant::now() < end {
        let is_granted = cache.lock(format!("lock {}", rng.random::<u64>())).await.is_ok();
        longest = longest.max(asked.elapsed());
        sleep(rng.millis(1..300)).await;
        if is_granted {
            asked = Instant::now();
        }
    }
    longest
}
