//! The faults that scenarios inject.

use super::prelude::*;

/// Time until nodes expect a peer's messages at the normal rate again after its link was slow.
pub(crate) const SLOW_LINK_FORGOTTEN: Duration = Duration::from_secs(20);

/// A fault of some nodes or links, which can be undone.
#[derive(Debug, Clone)]
pub(crate) enum Fault {
    Crash(usize),
    /// A graceful stop. Entries that the node fails to hand over may be lost. The ledger allows for that.
    Stop(usize),
    /// Like `Stop`, but the node also leaves the cluster.
    Leave(usize),
    Pause(usize),
    Stall(usize),
    /// A partition between one node and all others.
    Isolation(usize),
    Partition(Cut, Vec<usize>, Vec<usize>),
    SlowLink {
        from: usize,
        to: usize,
        faults: LinkFaults,
    },
    WorkerLinks {
        worker: usize,
        servers: Vec<usize>,
    },
}

impl Fault {
    pub(crate) async fn inject(&self, cluster: &Cluster) {
        match *self {
            Self::Crash(node) => cluster.crash(node),
            // The boxes keep these large futures out of every scenario's own future.
            Self::Stop(node) => drop(Box::pin(cluster.stop(node)).await),
            Self::Leave(node) => drop(Box::pin(cluster.leave(node)).await),
            Self::Pause(node) => cluster.pause(node),
            Self::Stall(node) => cluster.stall(node),
            Self::Isolation(node) => cluster.isolate(node),
            Self::Partition(cut, ref left, ref right) => cluster.cut(cut, left, right),
            Self::SlowLink { from, to, faults } => cluster.slow_down(from, to, Some(faults)),
            Self::WorkerLinks { worker, ref servers } => cluster.break_links(worker, servers),
        }
    }

    /// Ends the fault. A node that is down starts again, and the end of a partition also ends all others.
    pub(crate) async fn undo(&self, cluster: &Cluster) {
        match *self {
            Self::Crash(node) | Self::Stop(node) | Self::Leave(node) => Box::pin(start(cluster, node)).await,
            Self::Pause(node) | Self::Stall(node) => cluster.resume(node),
            Self::Isolation(_) | Self::Partition(..) => cluster.join_sides(),
            Self::SlowLink { from, to, .. } => cluster.slow_down(from, to, None),
            Self::WorkerLinks { worker, .. } => cluster.restore_links(worker),
        }
    }

    /// Injects the fault, runs `work`, and undoes the fault.
    pub(crate) async fn during(self, cluster: &Cluster, work: impl Future<Output = ()>) {
        self.inject(cluster).await;
        work.await;
        self.undo(cluster).await;
    }

    /// Injects the fault for `time`, without inspecting the nodes meanwhile.
    pub(crate) async fn lasting(self, cluster: &Cluster, time: Duration) {
        self.during(cluster, async { sleep(time).await }).await;
    }

    /// Injects the fault and undoes it at once, which restarts a node.
    pub(crate) async fn briefly(self, cluster: &Cluster) {
        self.during(cluster, async {}).await;
    }
}

/// Crashes a random node for up to 15 s, and waits until it serves again.
pub(crate) async fn crash_one(cluster: &Cluster, rng: &mut SmallRng) {
    let Some(&node) = cluster.running().choose(rng) else { return };
    Fault::Crash(node).lasting(cluster, rng.millis(0..15_000)).await;
    cluster.wait_until_serving(node).await;
}

/// Returns all nodes in a random order.
pub(crate) fn shuffled_nodes(cluster: &Cluster, rng: &mut SmallRng) -> Vec<usize> {
    let mut nodes = Vec::from_iter(0..cluster.len());
    nodes.shuffle(rng);
    nodes
}

/// Crashes random nodes at random times, and restarts each under the same name, immediately or after a while.
/// If `reaches_others` is set, a restarted node can reach the serving nodes and must be filled before it
/// serves.
pub(crate) async fn crash_and_restart(cluster: &Cluster, rng: &mut SmallRng, reaches_others: bool) {
    let crashes = rng.random_range(1..=4);
    cluster.world().parameter("crashes", crashes);
    let mut restarts = Vec::new();
    for _ in 0..crashes {
        pass(cluster, rng.millis(200..10_000)).await;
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
    pass(cluster, rng.millis(0..5_000)).await;
}

/// Returns whether another running node can crash while every key keeps an owner that holds it. Data that no
/// node holds cannot be checked.
fn is_dispensable(cluster: &Cluster, running: &[usize]) -> bool {
    if cluster.owners() == cluster.len() {
        return running.len() > 1;
    }
    cluster.len() - running.iter().filter(|node| cluster.is_caught_up(**node)).count() + 1 < cluster.owners()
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
pub(crate) async fn cut_for_a_while(cluster: &Cluster, rng: &mut SmallRng, longest: Duration) {
    let shuffled = shuffled_nodes(cluster, rng);
    let (left, right) = shuffled.split_at((shuffled.len() * 2 / 5).max(1));
    // Sometimes one node of the larger side stays connected to both sides.
    let bridge = right.len() > 1 && rng.random_ratio(1, 6);
    let cut = if rng.random_ratio(1, 5) { Cut::OneWay } else { Cut::BothWays };
    cluster.cut(cut, left, &right[usize::from(bridge)..]);
    let lasting = SECOND.max(longest.mul_f64(rng.random_range(0.0..1.0)));
    pass(cluster, lasting).await;
    cluster.join_sides();
}
