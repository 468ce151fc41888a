//! Nodes that allow much more clock skew than the default, and whose clocks differ by most of it.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "wide-skew",
    summary: "with a high limit for clock skew, a delayed update does not run after its client's next command",
    ..Scenario::on(4, |world, nodes| Box::pin(script(world, nodes)))
};

/// The node of the client. Its clock is ahead, so its requests look younger than they are.
const RECEIVER: usize = 0;
const FORWARDED_UPDATES: FaultPoint = FaultPoint::Request(142);

async fn script(world: World, nodes: usize) -> Figures {
    let skew = Duration::from_millis(2_000 + world.seed() % 16 * 100);
    let tuning = Tuning { max_clock_skew: skew, ..Tuning::default() };
    let cluster = Cluster::new(world.with_replicas(THREE_OWNERS), nodes, tuning, Writers::Anyone);
    cluster.clock(RECEIVER).jump(skew.mul_f64(0.8).as_millis() as i64);
    start_settled(&cluster).await;
    sleep(cluster.tuning().sync_interval).await;
    for delay in [SECOND, 3 * SECOND + skew * 3 / 2, 5 * SECOND + 3 * skew] {
        require_ok(&cluster, check_delayed_update(&cluster, delay).await, SERVES_CLIENTS);
    }
    converge_and_end(&cluster).await
}

async fn check_delayed_update(cluster: &Cluster, delay: Duration) -> Result<(), Failed> {
    let mut keys = (0..1_000).map(|number| format!("{SEQUENTIAL_MARK}{delay:?}-{number}"));
    let key = keys.find(|key| !cluster.owns(RECEIVER, key)).unwrap_or_default();
    let mut client = Client::connect(cluster, RECEIVER, "local").await?;

    cluster.delay_next(1, FORWARDED_UPDATES, delay);
    let began = Instant::now();
    let reply = client.call(&["INCR", &key]).await;
    let waited = began.elapsed();
    let limit = 4 * SECOND + 3 * cluster.tuning().max_clock_skew;
    ensure!(cluster, waited <= limit, "an update waits no longer than it can still begin", "{waited:?}");

    client.call(&["SET", &key, "100"]).await?;
    sleep(delay.saturating_sub(waited) + 5 * SECOND).await;
    let total = client.call(&["GET", &key]).await?.number()?;
    require(cluster, total == 100, "an update does not run after its client's next command", || {
        format!("an increment that was delayed by {delay:?} returned {reply:?}, and made 100 into {total}")
    });
    Ok(())
}
