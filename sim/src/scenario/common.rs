//! Setup, fault injection and final checks shared by the scenarios that run nodes.

use std::time::Duration;

use bytes::Bytes;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rumour::Tuning;
use rumour::internals::Engine;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::Figures;
use crate::cluster::{Cluster, Cut, Writers, node_name};
use crate::net::LinkFaults;
use crate::runner::World;
use crate::workload::{Tally, Workload, WorkloadSettings};

/// Interval between inspections of the running nodes.
const INSPECTION_PERIOD: Duration = Duration::from_secs(3);

/// Maximum time for a write to reach every node of a healthy cluster. It is far shorter than the sync
/// interval.
const REPLICATION_BOUND: Duration = Duration::from_secs(1);

/// Time until nodes expect a peer's messages at the normal rate again after its link was slow.
pub(super) const SLOW_LINK_FORGOTTEN: Duration = Duration::from_secs(20);

/// The largest clock error for which any two nodes stay within each other's skew limit.
pub(super) const CLOCK_MS_MAX: i64 = 240;

/// Maximum time until slots are held only by their owners, regardless of the sync interval. A member that was
/// removed and returns must first stay up for half a minute.
const MOVE_BOUND: Duration = Duration::from_secs(60);

/// Maximum time until all nodes of a healthy cluster count towards quorums.
const READY_BOUND: Duration = Duration::from_secs(90);

/// Creates a cluster with parameters drawn from the seed, without starting its nodes.
pub(super) fn draw_cluster(world: &World, nodes: usize) -> Cluster {
    draw_cluster_tuned(world, nodes, &Tuning::default())
}

/// Like `draw_cluster`, but takes the parameters that are not drawn from `tuning`.
pub(super) fn draw_cluster_tuned(world: &World, nodes: usize, tuning: &Tuning) -> Cluster {
    Cluster::new(world.clone(), nodes, draw_tuning(world, tuning), Writers::Workload)
}

/// Draws the limits of outboxes and messages, and takes the other parameters from `tuning`.
pub(super) fn draw_tuning(world: &World, tuning: &Tuning) -> Tuning {
    let mut rng = world.rng("tuning");
    // A third of the runs have outboxes so short that they overflow, so that sync has to repair the rest.
    let outbox_keys_limit = if rng.random_ratio(1, 3) { rng.random_range(1..=20) } else { 100_000 };
    world.parameter("outbox_keys_limit", outbox_keys_limit);
    let mut tuning = Tuning { outbox_keys_limit, ..tuning.clone() };
    // A third of the runs have messages so small that entries are sent in parts.
    if tuning.whole_entry_bytes == Tuning::default().whole_entry_bytes && rng.random_ratio(1, 3) {
        tuning.whole_entry_bytes = rng.random_range(300..=20_000);
        world.parameter("whole_entry_bytes", tuning.whole_entry_bytes);
    }
    tuning
}

/// Injects link faults drawn from the seed.
pub(super) fn draw_links(world: &World) {
    let faults = LinkFaults::draw(&mut world.rng("links"));
    world.parameter("links", faults);
    world.network().set_faults(faults);
}

/// Skews all clocks, keeping every pair within the skew limit.
pub(super) fn skew_clocks(cluster: &Cluster, rng: &mut SmallRng) {
    for node in 0..cluster.len() {
        cluster.jump_clock(node, rng.random_range(-CLOCK_MS_MAX..=CLOCK_MS_MAX));
    }
}

/// Starts a random cluster with skewed clocks, and waits until all nodes count towards quorums.
pub(super) async fn start_skewed(world: &World, nodes: usize, rng: &mut SmallRng) -> Cluster {
    let cluster = draw_cluster(world, nodes);
    skew_clocks(&cluster, rng);
    cluster.start_all().await;
    all_count(&cluster, &cluster.running()).await;
    cluster
}

/// Starts a workload with settings drawn from the seed.
pub(super) fn draw_workload(cluster: &Cluster) -> (Workload, WorkloadSettings) {
    draw_workload_of(cluster, |_, _| {})
}

/// Like `draw_workload`, but lets `suit` adjust the settings for the scenario.
pub(super) fn draw_workload_of(
    cluster: &Cluster,
    suit: impl FnOnce(&mut WorkloadSettings, &mut SmallRng),
) -> (Workload, WorkloadSettings) {
    let settings = draw_settings(cluster, suit);
    (Workload::start(cluster, settings), settings)
}

/// Draws workload settings from the seed, and lets `suit` adjust them for the scenario.
pub(super) fn draw_settings(
    cluster: &Cluster,
    suit: impl FnOnce(&mut WorkloadSettings, &mut SmallRng),
) -> WorkloadSettings {
    let mut rng = cluster.world().rng("workload");
    let mut settings = WorkloadSettings::draw(&mut rng);
    suit(&mut settings, &mut rng);
    cluster.world().parameter("workload", settings);
    settings
}

/// Starts a node. A failure is a violation.
pub(super) async fn start(cluster: &Cluster, node: usize) {
    cluster.check_start(node, cluster.start(node).await);
}

/// Crashes a node, and starts it again after `away`.
pub(super) async fn crash_for(cluster: &Cluster, node: usize, away: Duration) {
    cluster.crash(node);
    sleep(away).await;
    start(cluster, node).await;
}

/// Waits for each task in turn.
pub(super) async fn await_tasks<T>(tasks: impl IntoIterator<Item = JoinHandle<T>>) {
    for task in tasks {
        // A panic in a task ends the whole run.
        let _ = task.await;
    }
}

/// Starts these nodes in order.
pub(super) async fn start_each(cluster: &Cluster, nodes: &[usize]) {
    for node in nodes {
        start(cluster, *node).await;
    }
}

/// Starts all nodes, and waits until they have settled.
pub(super) async fn start_settled(cluster: &Cluster) {
    cluster.start_all().await;
    all_settled(cluster, &cluster.running()).await;
}

/// Waits until each of these nodes is running, is a member and has caught up, so that it counts towards
/// quorums. Returns whether that happened in time.
pub(super) async fn all_count(cluster: &Cluster, nodes: &[usize]) -> bool {
    await_members(cluster, nodes, |engine| engine.check_caught_up().is_ok()).await
}

/// Like `all_count`, but also waits until there are no other members. The cluster can then tolerate another
/// failure.
pub(super) async fn all_settled(cluster: &Cluster, nodes: &[usize]) -> bool {
    let members = |engine: &Engine| engine.configuration().map_or(0, |known| known.members().len());
    await_members(cluster, nodes, |engine| engine.check_caught_up().is_ok() && members(engine) == nodes.len())
        .await
}

/// Like `all_count`, but also waits until no slot is suspended, which takes one more configuration.
pub(super) async fn all_resumed(cluster: &Cluster, nodes: &[usize]) -> bool {
    let is_suspended = |engine: &Engine| engine.status().membership.suspended.is_some();
    await_members(cluster, nodes, |engine| engine.check_caught_up().is_ok() && !is_suspended(engine)).await
}

async fn await_members(cluster: &Cluster, nodes: &[usize], test: impl Fn(&Engine) -> bool) -> bool {
    let deadline = Instant::now() + READY_BOUND;
    let counts = |node: &usize| cluster.engine(*node).is_some_and(|engine| test(&engine));
    while !nodes.iter().all(counts) {
        if Instant::now() >= deadline {
            let stand = |node: &usize| match cluster.engine(*node) {
                Some(engine) => {
                    let (epoch, ready) =
                        (engine.configuration().map(|known| known.epoch()), engine.check_caught_up());
                    format!("{} knows {epoch:?}: {ready:?}", node_name(*node))
                }
                None => format!("{} is not running", node_name(*node)),
            };
            let stand = nodes.iter().map(stand).collect::<Vec<_>>().join(", ");
            let detail = format!("not within {READY_BOUND:?}: {stand}");
            cluster.violation("all members count towards quorums", detail);
            return false;
        }
        sleep(Duration::from_millis(100)).await;
    }
    true
}

/// Returns whether some node lacks the latest configuration, or has not caught up with it yet.
pub(super) fn slots_move(cluster: &Cluster) -> bool {
    let is_behind =
        |node: &usize| cluster.engine(*node).is_some_and(|engine| engine.check_caught_up().is_err());
    !cluster.by_knowledge().1.is_empty() || cluster.running().iter().any(is_behind)
}

/// Waits for `time`, and inspects the nodes periodically meanwhile.
pub(super) async fn pass(cluster: &Cluster, time: Duration) {
    let mut left = time;
    while !left.is_zero() {
        let step = left.min(INSPECTION_PERIOD);
        sleep(step).await;
        cluster.inspect();
        left -= step;
    }
}

/// Polls `amiss` twice a second until it returns `None`. A problem that remains after `bound` is a violation
/// of `rule`.
pub(super) async fn eventually<F: Future<Output = Option<String>>>(
    cluster: &Cluster,
    rule: &'static str,
    bound: Duration,
    mut amiss: impl FnMut() -> F,
) {
    let until = Instant::now() + bound;
    while let Some(detail) = amiss().await {
        if Instant::now() >= until {
            cluster.violation(rule, detail);
            return;
        }
        sleep(Duration::from_millis(500)).await;
    }
}

/// Records in the ledger a value that the script is about to write, and returns it.
pub(super) fn issue(cluster: &Cluster, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Bytes {
    let value = value.into();
    cluster.ledger().lock().issue(key.as_ref(), &value);
    value
}

/// Crashes random nodes at random times, and restarts each under the same name, immediately or after a while.
/// If `reaches_others` is set, a restarted node can reach the serving nodes and must be filled before it
/// serves.
pub(super) async fn crash_and_restart(cluster: &Cluster, rng: &mut SmallRng, reaches_others: bool) {
    let crashes = rng.random_range(1..=4);
    cluster.world().parameter("crashes", crashes);
    let mut restarts = Vec::new();
    for _ in 0..crashes {
        pass(cluster, Duration::from_millis(rng.random_range(200..10_000))).await;
        let running = cluster.running();
        if !is_dispensable(cluster, &running) {
            continue;
        }
        let Some(&victim) = running.choose(rng) else { continue };
        cluster.crash(victim);
        // Some nodes return before their peers have noticed the crash.
        let away_ms = if rng.random() { rng.random_range(0..1_000) } else { rng.random_range(1_000..25_000) };
        let away = Duration::from_millis(away_ms);
        restarts.push(tokio::spawn(restart(cluster.clone(), victim, away, reaches_others)));
    }
    await_tasks(restarts).await;
    pass(cluster, Duration::from_millis(rng.random_range(0..5_000))).await;
}

/// Returns whether another running node can crash while every key keeps an owner that holds it. Data that no
/// node holds cannot be checked.
fn is_dispensable(cluster: &Cluster, running: &[usize]) -> bool {
    if cluster.owners() == cluster.len() {
        return running.len() > 1;
    }
    let is_filled =
        |node: &&usize| cluster.engine(**node).is_some_and(|engine| engine.check_caught_up().is_ok());
    cluster.len() - running.iter().filter(is_filled).count() + 1 < cluster.owners()
}

async fn restart(cluster: Cluster, node: usize, away: Duration, reaches_others: bool) {
    sleep(away).await;
    let held = cluster.held_by_all();
    let has_started = cluster.check_start(node, cluster.start(node).await);
    if has_started && cluster.wait_until_serving(node).await && reaches_others {
        cluster.check_filled(node, &held);
    }
}

/// Partitions the nodes at random, one way or both ways, and reconnects them after at most `longest`.
pub(super) async fn cut_for_a_while(cluster: &Cluster, rng: &mut SmallRng, longest: Duration) {
    let mut shuffled: Vec<_> = (0..cluster.len()).collect();
    shuffled.shuffle(rng);
    let (left, right) = shuffled.split_at((shuffled.len() * 2 / 5).max(1));
    // Sometimes one node of the larger side stays connected to both sides.
    let bridge = right.len() > 1 && rng.random_ratio(1, 6);
    let cut = if rng.random_ratio(1, 5) { Cut::OneWay } else { Cut::BothWays };
    cluster.cut(cut, left, &right[usize::from(bridge)..]);
    let lasting = Duration::from_secs(1).max(longest.mul_f64(rng.random_range(0.0..1.0)));
    pass(cluster, lasting).await;
    cluster.join_sides();
}

/// Runs the second phase. Stops the clients, heals all faults, and checks that the nodes converge on the
/// expected state. Checks again after all TTLs have expired, and finally checks that no task outlives its
/// node.
///
/// Clocks may have been ahead of the true time by `clock_error_max`. Writes from that period are in the other
/// nodes' future for that long, and expire that much later.
pub(super) async fn heal_and_check(
    cluster: &Cluster,
    workload: Workload,
    settings: WorkloadSettings,
    clock_error_max: Duration,
) -> Figures {
    let healed = heal(cluster, workload, settings, clock_error_max).await;
    end(cluster, healed).await
}

/// The result of [`heal`].
pub(super) struct Healed {
    tally: Tally,
    pub(super) converged: Option<Duration>,
}

/// Runs the second phase, but leaves the nodes running.
pub(super) async fn heal(
    cluster: &Cluster,
    workload: Workload,
    settings: WorkloadSettings,
    clock_error_max: Duration,
) -> Healed {
    let round = cluster.tuning().sync_interval;
    let tally = workload.stop().await;
    cluster.inspect();
    cluster.heal();
    let healed = Instant::now();
    let bound = (round * 3).max(MOVE_BOUND) + clock_error_max;
    let converged = cluster.converge(bound).await;
    if converged.is_some() {
        cluster.check_outcome();
        // Wait until every expiry has taken effect everywhere and the nodes have synced once more.
        let ttl_max = Duration::from_millis(settings.ttl_ms_max);
        pass(cluster, ttl_max + clock_error_max + round * 2).await;
        // A node that returns to its slots late may still be transferring entries.
        cluster.converge(bound).await;
        cluster.check_configuration().await;
        pass(cluster, SLOW_LINK_FORGOTTEN.saturating_sub(healed.elapsed())).await;
        cluster.check_replication(REPLICATION_BOUND).await;
        cluster.check_quorums().await;
        cluster.check_outcome();
    }
    Healed { tally, converged }
}

/// Stops all nodes and returns the measurements.
pub(super) async fn end(cluster: &Cluster, healed: Healed) -> Figures {
    let figures = measure(cluster, &healed);
    cluster.end().await;
    Figures { removed: cluster.removals(), ..figures }
}

/// Returns the measurements of the running nodes.
pub(super) fn measure(cluster: &Cluster, healed: &Healed) -> Figures {
    let Healed { tally, converged } = *healed;
    Figures {
        acked_writes: tally.acked_writes,
        contributions: tally.contributions,
        collected_again: cluster.collected_again(),
        expired: cluster.expired(),
        acked_writes_during_cut: tally.acked_writes_by_side.iter().sum(),
        acked_writes_by_side: tally.acked_writes_by_side,
        refused_writes: tally.refused,
        refused_for_clock: tally.refused_for_clock,
        reads: tally.reads,
        conflicts: cluster.conflicts(),
        refused_future: cluster.refused_future(),
        lost_from_memory: cluster.lost_entries(),
        parts_received: cluster.parts_received(),
        entries_handed: cluster.entries_handed(),
        overtaken: cluster.overtaken(),
        configurations: cluster.configurations(),
        recoveries: cluster.latest_epoch().map_or(0, |latest| latest.generation),
        converged_after_s: converged.map(|took| took.as_secs_f64()),
        ..Figures::default()
    }
}

/// Reports a violation of `rule` unless it `holds`.
pub(super) fn require(cluster: &Cluster, holds: bool, rule: &str, detail: impl FnOnce() -> String) {
    if !holds {
        cluster.violation(rule, detail());
    }
}
