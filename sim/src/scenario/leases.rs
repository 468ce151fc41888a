//! The length of a lease while its voters lag, restart and crash.

use rumour::internals::LocalServer;

use super::locks::{await_ready, leader, play};
use crate::cluster::UNLIMITED_PREFIX;
use crate::harness::prelude::*;

pub(super) const RESTARTS: Scenario = Scenario {
    name: "lease-restarts",
    summary: "a voter lags, all nodes restart in turn, and the leader crashes: a lease is neither shortened nor renewed",
    ..Scenario::on(5, |world, nodes_max| {
        let nodes = world.rng("size").random_range(3..=nodes_max);
        Box::pin(play(world, nodes, restarts))
    })
    .down_to(3)
};

const LEASE: Duration = Duration::from_secs(60);
/// How long one voter misses the grant.
const LAG: Duration = Duration::from_secs(2);
/// How much the delays of messages between voters may add to a lease.
const DELAYS: Duration = Duration::from_millis(500);
/// The lowest rate at which the reported time falls: a voter's clock may be slow, and it waits 3 % longer.
const SLOWEST_RATE: f64 = (1.0 - CLOCK_RATE_ERROR) / 1.03;
const ROUNDING: Duration = Duration::from_millis(10);

/// A strong key whose lease began between two times.
struct Lease {
    sent: Instant,
    confirmed: Instant,
}

/// Sends a command for the key through a node, and returns the reply.
async fn send(cluster: &Cluster, node: usize, command: &str, arguments: &str) -> Option<String> {
    let mut connection = LocalServer::new(cluster.engine(node)?).connect();
    let request = format!("{command} {UNLIMITED_PREFIX}lock {arguments}\r\n");
    Some(String::from_utf8_lossy(&connection.exchange(request.as_bytes()).await).trim_end().to_owned())
}

impl Lease {
    async fn take(cluster: &Cluster, node: usize) -> Option<Self> {
        let sent = Instant::now();
        let reply = send(cluster, node, "SET", &format!("holder NX PX {}", LEASE.as_millis())).await?;
        (reply == "+OK").then(|| Self { sent, confirmed: Instant::now() })
    }

    /// Checks the time that is left. Returns whether the lease has ended, or `None` if the group did not answer.
    async fn check(&self, cluster: &Cluster, node: usize) -> Option<bool> {
        let most = (LEASE + DELAYS).saturating_sub(self.confirmed.elapsed().mul_f64(SLOWEST_RATE));
        let left_ms: i64 = send(cluster, node, "PTTL", "").await?.strip_prefix(':')?.parse().ok()?;
        let left = Duration::from_millis(left_ms.try_into().unwrap_or(0));
        let least = LEASE.saturating_sub(self.sent.elapsed() + ROUNDING);
        let detail = || format!("{left:?} are left after {:?} of {LEASE:?}", self.sent.elapsed());
        require(cluster, left >= least, "a lease is never shortened", detail);
        require(cluster, left <= most, "a restart does not renew a lease", detail);
        Some(left.is_zero())
    }
}

async fn restarts(cluster: &Cluster, first_leader: usize) -> Option<()> {
    let mut rng = cluster.world().rng("leases");
    let lagging = (first_leader + rng.random_range(1..cluster.len())) % cluster.len();
    let mut others = cluster.all_but(&[lagging]);
    // All first voters must have started before one is cut off.
    pass(cluster, Duration::from_secs(1)).await;
    cluster.cut(Cut::BothWays, &[lagging], &others);
    let lease = Lease::take(cluster, first_leader).await?;
    pass(cluster, LAG).await;
    cluster.heal();
    all_settled(cluster, &cluster.running()).await;
    pass(cluster, Duration::from_secs(rng.random_range(3..10))).await;

    // The voter that lagged restarts last, so that it often leads before that.
    others.shuffle(&mut rng);
    for node in others.into_iter().chain([lagging]) {
        // The cache's own handover is not the subject here.
        Fault::Stop(node).briefly(cluster).await;
        await_ready(cluster, node).await;
        lease.check(cluster, node).await;
    }

    pass(cluster, Duration::from_secs(2)).await;
    let crashed = leader(cluster)?;
    cluster.crash(crashed);
    while lease.check(cluster, (crashed + 1) % cluster.len()).await != Some(true) {
        (lease.sent.elapsed() < 3 * LEASE).then_some(())?;
        pass(cluster, Duration::from_millis(500)).await;
    }
    start(cluster, crashed).await;
    all_count(cluster, &cluster.running()).await;
    Some(())
}
