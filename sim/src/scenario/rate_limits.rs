//! Clients at every node ask for far more than a shared quota, through a partition and a rolling restart.

use rumour::rate_limit::{Quota, RateLimiter};

use crate::harness::prelude::*;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "rate-limits",
    summary: "all nodes exceed a shared quota, also in a partition: the overshoot stays within its bound",
    ..Scenario::on(3, |world, nodes| Box::pin(script(world, nodes))).down_to(2)
};

const LIMIT: usize = 100;
const WINDOW: Duration = Duration::from_secs(1);
const LOAD_TIME: Duration = Duration::from_secs(5);

async fn script(world: World, nodes: usize) -> Figures {
    let mut rng = world.rng("rate limits");
    let cluster = draw_cluster(&world, nodes);
    start_counting(&cluster).await;
    let all = cluster.running();
    let latency_ms = rng.random_range(1..=10);
    world.parameter("latency_ms", latency_ms);
    let set_links = || world.network().set_faults(LinkFaults::latency(latency_ms));
    // The documented delay, and a millisecond for each of its timers to round up.
    let delay = Duration::from_millis(5 + 3 * latency_ms + 4);

    set_links();
    overload(&cluster, &[&all], delay, &mut rng).await;
    let (left, right) = all.split_at(rng.random_range(1..nodes));
    cluster.cut(Cut::BothWays, left, right);
    overload(&cluster, &[left, right], delay, &mut rng).await;
    cluster.heal();
    all_count(&cluster, &all).await;
    pass(&cluster, Duration::from_secs(15)).await;
    set_links();
    overload(&cluster, &[&all], delay, &mut rng).await;

    let hourly = |node| limiter(&cluster, node, Quota::per_hour(10));
    let _ = hourly(0).map(|limiter| limiter.check_cost("key", 7));
    for node in &all {
        pass(&cluster, WINDOW).await;
        Fault::Crash(*node).briefly(&cluster).await;
        all_count(&cluster, &all).await;
    }
    pass(&cluster, WINDOW).await;
    let left = Vec::from_iter(all.iter().map(|node| Some(hourly(*node)?.check_cost("key", 0).remaining)));
    let rule = "counts outlive a rolling restart";
    ensure!(&cluster, left.iter().all(|left| *left == Some(3)), rule, "{left:?}");
    end(&cluster).await
}

fn limiter(cluster: &Cluster, node: usize, quota: Quota) -> Option<RateLimiter> {
    Some(cluster.cache(node)?.rate_limiter("test", quota))
}

/// Sends each side of the network ten times the quota, and checks what each side has allowed.
async fn overload(cluster: &Cluster, sides: &[&[usize]], delay: Duration, rng: &mut SmallRng) {
    let (began, mut allowed) = (Instant::now(), vec![Vec::new(); sides.len()]);
    while began.elapsed() < LOAD_TIME {
        for (nodes, allowed) in sides.iter().zip(&mut allowed) {
            let limiter =
                nodes.choose(rng).and_then(|node| limiter(cluster, *node, Quota::per_second(LIMIT as u64)));
            allowed.extend(limiter.filter(|limiter| limiter.check("key").is_allowed).map(|_| Instant::now()));
        }
        sleep(Duration::from_millis(1)).await;
    }
    for (nodes, allowed) in sides.iter().zip(allowed) {
        let in_window =
            |from: &Instant| allowed.iter().filter(|at| (*from..*from + WINDOW).contains(at)).count();
        let most = allowed.iter().map(in_window).max().unwrap_or(0);
        // One request arrives each millisecond.
        let bound = LIMIT + if nodes.len() > 1 { delay.as_millis() as usize } else { 0 };
        let figures = format!(
            "{} nodes allowed {most} in a window, {} in all; the bound is {bound}",
            nodes.len(),
            allowed.len()
        );
        cluster.world().trace().note(format_args!("rate limit: {figures}"));
        require(cluster, most <= bound, "a rate limit overshoots only within its bound", || figures.clone());
        // The window before the load may be full already.
        require(cluster, allowed.len() >= 4 * LIMIT - LIMIT / 2, "a rate limit grants its quota", || figures);
    }
}
