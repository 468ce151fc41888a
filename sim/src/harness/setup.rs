//! Draws clusters, links, clocks and workloads from the seed, and starts nodes.

use super::prelude::*;
use rand::distr::uniform::SampleRange;

/// The largest clock error for which any two nodes stay within each other's skew limit.
pub(crate) const CLOCK_MS_MAX: i64 = 240;

/// The usual number of owners in the scenarios in which nodes own only some keys.
pub(crate) const THREE_OWNERS: NonZeroU16 = NonZeroU16::new(3).unwrap();

/// Creates a cluster with parameters drawn from the seed, without starting its nodes.
pub(crate) fn draw_cluster(world: &World, nodes: usize) -> Cluster {
    draw_cluster_tuned(world, nodes, &Tuning::default())
}

/// Like `draw_cluster`, but takes the parameters that are not drawn from `tuning`.
pub(crate) fn draw_cluster_tuned(world: &World, nodes: usize, tuning: &Tuning) -> Cluster {
    Cluster::new(world.clone(), nodes, draw_tuning(world, tuning), Writers::Workload)
}

/// Draws the limits of outboxes and messages, and takes the other parameters from `tuning`.
pub(crate) fn draw_tuning(world: &World, tuning: &Tuning) -> Tuning {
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
pub(crate) fn draw_links(world: &World) {
    set_links(world, LinkFaults::draw(&mut world.rng("links")));
}

/// Gives all links these faults, and reports them as a parameter of the run.
pub(crate) fn set_links(world: &World, faults: LinkFaults) {
    world.parameter("links", faults);
    world.network().set_faults(faults);
}

/// Skews all clocks, keeping every pair within the skew limit.
pub(crate) fn skew_clocks(cluster: &Cluster, rng: &mut SmallRng) {
    for node in 0..cluster.len() {
        cluster.jump_clock(node, rng.random_range(-CLOCK_MS_MAX..=CLOCK_MS_MAX));
    }
}

/// Starts a random cluster with skewed clocks, and waits until all nodes count towards quorums.
pub(crate) async fn start_skewed(world: &World, nodes: usize, rng: &mut SmallRng) -> Cluster {
    let cluster = draw_cluster(world, nodes);
    skew_clocks(&cluster, rng);
    start_counting(&cluster).await;
    cluster
}

/// Starts a cluster that any client may write to, and waits until it has settled.
pub(crate) async fn settled_cluster(world: World, nodes: usize, tuning: Tuning) -> Cluster {
    let cluster = Cluster::new(world, nodes, tuning, Writers::Anyone);
    start_settled(&cluster).await;
    cluster
}

/// Starts a workload with settings drawn from the seed.
pub(crate) fn draw_workload(cluster: &Cluster) -> Workload {
    draw_workload_of(cluster, |_, _| {})
}

/// Starts all nodes, and then draws link faults and a workload.
pub(crate) async fn start_under_load(cluster: &Cluster) -> Workload {
    cluster.start_all().await;
    draw_links(cluster.world());
    draw_workload(cluster)
}

/// Like `draw_workload`, but leaves out flushes, which would remove the keys of other clients.
pub(crate) fn draw_workload_without_flushes(cluster: &Cluster) -> Workload {
    draw_workload_of(cluster, |settings, _| settings.flush_permille = 0)
}

/// Like `draw_workload`, but lets `suit` adjust the settings for the scenario.
pub(crate) fn draw_workload_of(
    cluster: &Cluster,
    suit: impl FnOnce(&mut WorkloadSettings, &mut SmallRng),
) -> Workload {
    Workload::start(cluster, draw_settings(cluster, suit))
}

/// Draws workload settings from the seed, and lets `suit` adjust them for the scenario.
pub(crate) fn draw_settings(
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
pub(crate) async fn start(cluster: &Cluster, node: usize) {
    cluster.check_start(node, cluster.start(node).await);
}

/// Starts these nodes in order.
pub(crate) async fn start_each(cluster: &Cluster, nodes: &[usize]) {
    for node in nodes {
        start(cluster, *node).await;
    }
}

/// Starts all nodes, and waits until they count towards quorums.
pub(crate) async fn start_counting(cluster: &Cluster) {
    cluster.start_all().await;
    all_count(cluster, &cluster.running()).await;
}

/// Starts the first `count` nodes, and waits until they have settled.
pub(crate) async fn found(cluster: &Cluster, count: usize) {
    start_each(cluster, &Vec::from_iter(0..count)).await;
    all_settled(cluster, &cluster.running()).await;
}

/// Starts all nodes, and waits until they have settled.
pub(crate) async fn start_settled(cluster: &Cluster) {
    cluster.start_all().await;
    all_settled(cluster, &cluster.running()).await;
}

/// Records in the ledger a value that the script is about to write, and returns it.
pub(crate) fn issue(cluster: &Cluster, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Bytes {
    let value = value.into();
    cluster.ledger().lock().issue(key.as_ref(), &value);
    value
}

pub(crate) trait DrawTime: RngExt {
    /// Draws a duration from a range of milliseconds.
    fn millis(&mut self, range: impl SampleRange<u64>) -> Duration {
        Duration::from_millis(self.random_range(range))
    }
}

impl DrawTime for SmallRng {}

/// Draws one of the choices.
pub(crate) fn pick<T: Copy>(rng: &mut SmallRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())]
}
