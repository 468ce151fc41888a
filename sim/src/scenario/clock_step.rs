//! All wall clocks are set at once, as on one host. No command fails, no expiry moves, and restarts lose nothing.

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "clock-step",
    summary: "all clocks are set back together: writes go on, expiries keep their time, and a rolling restart loses nothing",
    ..Scenario::on(5, |world, nodes| Box::pin(script(world, nodes))).down_to(1)
};

const LIFETIME_MS: i64 = 600_000;
/// The error of an expiry that the skew of the clocks and the slow return to them explain.
const TOLERANCE_MS: u64 = 1_500;

/// Runs the scenario on a new cluster of at most `nodes` nodes. No other cluster may be running.
pub(super) async fn script(world: World, nodes: usize) -> Figures {
    world.network().heal();
    let mut rng = world.rng("clock step");
    let nodes = nodes.min(pick(&mut rng, &[1, 2, 3, 3, 3, 5]));
    let step_ms = pick(&mut rng, &[1_200, 30_000, 3_600_000, 400 * 86_400_000]);
    let needs_majority = nodes >= 3 && rng.random_ratio(1, 3);
    world.parameter("clock_step", (nodes, step_ms, needs_majority));
    let world = if needs_majority { world } else { world.with_replicas(THREE_OWNERS) };
    let cluster = Cluster::new(world, nodes, Tuning::default(), Writers::Anyone);
    if needs_majority {
        cluster.configure(|_, builder| builder.partition(Partition::Majority).route(Route::All));
    }
    cluster.stop_watching();
    start_settled(&cluster).await;
    sleep(5 * SECOND).await;
    if let Err(broken) = check(&cluster, step_ms).await {
        cluster.violation(broken.rule, broken.detail);
    }
    end(&cluster).await
}

async fn check(cluster: &Cluster, step_ms: i64) -> Checked {
    let call = async |node: usize, command: String| {
        let client = Client::open(cluster, node % cluster.len(), Consistency::One);
        client.ok_or(Failed::Closed)?.run(&command).await
    };
    call(0, format!("SET before value PX {LIFETIME_MS}")).await?;
    let began = Instant::now();
    (0..cluster.len()).for_each(|node| cluster.jump_clock(node, -step_ms));
    for write in 0..100 {
        call(write, format!("SET key {write}")).await?;
        sleep(SECOND / 10).await;
    }
    let dated = Instant::now();
    call(1, format!("SET dated value PXAT {}", cluster.clock(0).now_ms().cast_signed() + LIFETIME_MS))
        .await?;

    for node in (0..cluster.len()).filter(|_| cluster.len() > 1) {
        sleep(SECOND).await;
        Fault::Stop(node).briefly(cluster).await;
        all_settled(cluster, &cluster.running()).await;
        super::locks::await_ready(cluster, node).await;
        call(node, "SET key last".to_owned()).await?;
    }
    sleep(SECOND).await;
    for node in 0..cluster.len() {
        for (key, since) in [("before", began), ("dated", dated)] {
            let left_ms = call(node, format!("PTTL {key}")).await?.number()?;
            let expected_ms = LIFETIME_MS - since.elapsed().as_millis() as i64;
            let rule = "a step of all clocks neither loses nor prolongs a key";
            ensure!(
                cluster,
                left_ms.abs_diff(expected_ms) <= TOLERANCE_MS,
                rule,
                "{key} has {left_ms} ms at n{node}"
            );
        }
    }
    Ok(())
}
