//! Tests that a subscriber receives the keyspace events of later writes, and none of earlier ones.

use std::time::Duration;

use rumour::Tuning;
use rumour::internals::LocalServer;
use rumour_sim::cluster::{Cluster, Writers};
use rumour_sim::runner::{Settings, run};
use tokio::time::{Instant, sleep};

use crate::output_of;

/// Less than the time for which a publisher waits for a lagging node.
const WAIT_BOUND: Duration = Duration::from_millis(200);

/// Each of the `placements` has the node of a writer and that of a subscriber.
fn assert_only_later_events(route: &'static str, placements: &'static [[usize; 2]]) {
    let outcomes = output_of(run(Settings::new(1), move |world| async move {
        let cluster = Cluster::new(world, 3, Tuning::default(), Writers::Anyone);
        cluster.start_all().await;
        sleep(Duration::from_secs(10)).await;
        let mut outcomes = Vec::new();
        for nodes in placements {
            let [mut writer, mut subscriber] =
                nodes.map(|node| LocalServer::new(cluster.engine(node).unwrap()).connect());
            let setup = format!("CONFIG SET notify-keyspace-events EA\r\nRUMOUR.ROUTE {route}\r\n");
            assert_eq!(writer.exchange(setup.as_bytes()).await, "+OK\r\n+OK\r\n");
            sleep(Duration::from_secs(5)).await;

            let began = Instant::now();
            writer.exchange(b"SET earlier v\r\n").await;
            let confirmation = subscriber.exchange(b"SUBSCRIBE __keyevent@0__:set\r\n").await;
            let took = began.elapsed();
            writer.exchange(b"SET later v\r\n").await;
            let received = [confirmation, subscriber.pushes().await.unwrap()].concat();
            outcomes.push((nodes, String::from_utf8(received).unwrap(), took));
        }
        cluster.end().await;
        outcomes
    }));
    for (nodes, received, took) in outcomes {
        assert!(received.contains("later") && !received.contains("earlier"), "{nodes:?}: {received:?}");
        assert!(took < WAIT_BOUND, "{nodes:?}: {took:?}");
    }
}

#[test]
fn event_of_a_routed_write_precedes_later_subscriptions_at_every_node() {
    assert_only_later_events("ALL", &[[0, 1], [1, 1], [1, 2], [1, 0], [0, 0]]);
}

#[test]
fn event_of_a_local_write_precedes_later_subscriptions_at_its_node() {
    assert_only_later_events("LOCAL", &[[0, 0], [1, 1]]);
}
