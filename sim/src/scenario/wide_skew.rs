//! Nodes that allow much more clock skew than the default, and whose clocks differ by most of it.

use rumour::internals::FaultPoint;

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "wide-skew",
    summary: "with a high limit for clock skew, a delayed update does not run after its client's next command",
    nodes_default: 4,
    nodes_min: 4,
    evidence: &[],
    script: |world, nodes| Box::pin(script(world, nodes)),
};

const SECOND: Duration = Duration::from_secs(1);
/// The node of the client. Its clock is ahead, so its requests look younger than they are.
const RECEIVER: usize = 0;
const FORWARDED_UPDATES: FaultPoint = FaultPoint::Request(142);

async fn script(world: World, nodes: usize) -> Figures {
    let skew = Duration::from_millis(2_000 + world.seed() % 16 * 100);
    let tuning = Tuning { max_clock_skew: skew, ..Tuning::default() };
    let three = NonZeroU16::MIN.saturating_add(2);
    let cluster = Cluster::new(world.with_replicas(three), nodes, tuning, Writers::Anyone);
    cluster.clock(RECEIVER).jump(skew.mul_f64(0.8).as_millis() as i64);
    start_settled(&cluster).await;
    sleep(cluster.tuning().sync_interval).await;
    for delay in [SECOND, 3 * SECOND + skew * 3 / 2, 5 * SECOND + 3 * skew] {
        if let Err(error) = check_delayed_update(&cluster, delay).await {
            cluster.violation("a healthy cluster serves its clients", error.to_string());
        }
    }
    let converged = cluster.converge(90 * SECOND).await;
    cluster.end().await;
    Figures { converged_after_s: converged.map(|took| took.as_secs_f64()), ..Figures::default() }
}

async fn check_delayed_update(cluster: &Cluster, delay: Duration) -> Result<(), Failed> {
    let is_foreign = |key: &String| cluster.engine(RECEIVER).is_some_and(|it| !it.holds(key.as_bytes()));
    let mut keys = (0..1_000).map(|number| format!("{SEQUENTIAL_MARK}{delay:?}-{number}"));
    let key = keys.find(is_foreign).unwrap_or_default();
    let mut client = Client::connect(cluster, RECEIVER, "local").await?;

    cluster.delay_next(1, FORWARDED_UPDATES, delay);
    let began = Instant::now();
    let reply = client.call(&["INCR", &key]).await;
    let waited = began.elapsed();
    let limit = 4 * SECOND + 3 * cluster.tuning().max_clock_skew;
    require(cluster, waited <= limit, "an update waits no longer than it can still begin", || {
        format!("{waited:?}")
    });

    client.call(&["SET", &key, "100"]).await?;
    sleep(delay.saturating_sub(waited) + 5 * SECOND).await;
    let total = client.call(&["GET", &key]).await?.number()?;
    require(cluster, total == 100, "an update does not run after its client's next command", || {
        format!("an increment that was delayed by {delay:?} returned {reply:?}, and made 100 into {total}")
    });
    Ok(())
}
