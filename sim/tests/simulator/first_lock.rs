//! Tests the request that founds the lock group.

use std::time::Duration;

use rumour::Tuning;
use rumour_sim::cluster::{Cluster, Writers};
use rumour_sim::net::LinkFaults;
use rumour_sim::runner::{Settings, run};
use tokio::time::{Instant, sleep};

/// How long a request waits for a group that exists.
const PATIENCE: Duration = Duration::from_secs(5);

/// Sends the first request over slow links, while the other two members pause for `pause_ms`. Returns its duration if
/// it succeeded.
fn first_request(pause_ms: u64) -> Option<Duration> {
    let outcome = run(Settings::new(1), move |world| async move {
        let cluster = Cluster::new(world, 3, Tuning::default(), Writers::Anyone);
        cluster.start_alone(0).await.unwrap();
        cluster.wait_until_serving(0).await;
        for node in [1, 2] {
            cluster.start(node).await.unwrap();
        }
        sleep(Duration::from_secs(10)).await;
        cluster.world().network().set_faults(LinkFaults { latency_ms: 100, ..LinkFaults::NONE });
        let (register, began) = (cluster.cache(0).unwrap().register("key"), Instant::now());
        let pause = async {
            (1..3).for_each(|node| cluster.stall(node));
            sleep(Duration::from_millis(pause_ms)).await;
            (1..3).for_each(|node| cluster.resume(node));
        };
        let ((), took) = tokio::join!(pause, async { register.get().await.ok().map(|_| began.elapsed()) });
        cluster.end().await;
        took
    });
    outcome.unwrap().output.unwrap()
}

#[test]
fn slow_founding_leaves_the_first_request_its_time() {
    let mut times = [3_500, 3_000, 2_500, 2_000].into_iter().filter_map(first_request);
    assert!(times.any(|took| took > PATIENCE));
}
