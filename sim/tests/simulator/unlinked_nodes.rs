//! Tests two running nodes that reach the other nodes, but not each other.

use std::num::NonZeroUsize;
use std::time::Duration;

use rumour::cache::SubscriptionError;
use rumour::internals::LocalServer;
use rumour_sim::Simulation;
use rumour_sim::cluster::{Cluster, Cut};
use tokio::time::{sleep, timeout};

use crate::output_of;

const SERVER: usize = 0;
const SERVERS: [usize; 2] = [1, 2];
const WORKERS: [usize; 2] = [3, 4];
const SECOND: Duration = Duration::from_secs(1);

/// Runs a script once the second node of `pair` has restarted without ever reaching the first.
fn with_broken_link<F: Future<Output = ()> + 'static>(
    pair: [usize; 2],
    script: fn(Cluster, [usize; 2]) -> F,
) {
    let simulation = Simulation::new(1).nodes(5).configure(|node, builder| {
        let builder = builder.bootstrap_expect(NonZeroUsize::new(3).unwrap());
        if WORKERS.contains(&node) { builder.own_nothing() } else { builder }
    });
    output_of(simulation.run(move |cluster| async move {
        sleep(5 * SECOND).await;
        cluster.stop(pair[1]).await.unwrap();
        cluster.cut(Cut::BothWays, &[pair[0]], &[pair[1]]);
        cluster.start(pair[1]).await.unwrap();
        sleep(20 * SECOND).await;
        Box::pin(script(cluster, pair)).await;
    }));
}

fn warns(cluster: &Cluster, node: usize) -> bool {
    let warnings = cluster.engine(node).unwrap().status().warnings;
    warnings.iter().any(|warning| warning.cause.contains("no connection"))
}

async fn check_subscribers(cluster: Cluster, [publisher, listener]: [usize; 2]) {
    let [publisher, listener, server] =
        [publisher, listener, SERVER].map(|node| cluster.cache(node).unwrap());
    let mut subscription = listener.subscribe(["news"]);
    let mut client = LocalServer::new(listener.engine().clone()).connect();
    client.exchange(b"SUBSCRIBE news\r\n").await;

    // The broken link alone disconnects nobody.
    sleep(5 * SECOND).await;
    assert_eq!(server.publish("news", "received").await, Ok(2));
    assert_eq!(subscription.recv().await.unwrap().payload, "received");
    assert!(client.pushes().await.is_some());

    publisher.publish("news", "missed").await.unwrap();
    assert_eq!(timeout(5 * SECOND, subscription.recv()).await, Ok(Err(SubscriptionError::Gap)));
    assert_eq!(timeout(SECOND, client.pushes()).await, Ok(None));

    let mut renewed = listener.subscribe(["news"]);
    assert!(timeout(5 * SECOND, renewed.recv()).await.is_err());
}

#[test]
fn subscribers_learn_of_messages_that_another_worker_cannot_deliver() {
    with_broken_link(WORKERS, check_subscribers);
}

#[test]
fn subscribers_learn_of_messages_that_another_server_cannot_deliver() {
    with_broken_link(SERVERS, check_subscribers);
}

#[test]
fn status_warns_of_a_broken_link_but_not_of_a_dead_worker() {
    with_broken_link(WORKERS, |cluster, pair| async move {
        assert!(pair.iter().all(|worker| warns(&cluster, *worker)));
        assert!(!warns(&cluster, SERVER));

        cluster.heal();
        sleep(10 * SECOND).await;
        cluster.crash(pair[1]);
        for _ in 0..20 {
            assert!(!warns(&cluster, pair[0]) && !warns(&cluster, SERVER));
            sleep(SECOND).await;
        }
    });
}

#[test]
fn notification_setting_passes_a_broken_link() {
    with_broken_link(WORKERS, |cluster, pair| async move {
        let [mut near, mut far] = pair.map(|node| LocalServer::new(cluster.engine(node).unwrap()).connect());
        assert_eq!(near.exchange(b"CONFIG SET notify-keyspace-events KA\r\n").await, "+OK\r\n");
        sleep(SECOND).await;
        let query = b"CONFIG GET notify-keyspace-events\r\n";
        assert_eq!(far.exchange(query).await, near.exchange(query).await);
    });
}

#[test]
fn changes_and_jobs_need_no_link_between_workers() {
    with_broken_link(WORKERS, |cluster, pair| async move {
        let [writer, reader] = pair.map(|node| cluster.cache(node).unwrap());
        let mut client = LocalServer::new(reader.engine().clone()).connect();
        client.exchange(b"HELLO 3\r\nCLIENT TRACKING ON\r\n").await;
        for key in ["written", "invalidated"] {
            writer.set(key, "old").await.unwrap();
            for _ in 0..3 {
                sleep(SECOND).await;
                assert_eq!(reader.get(key).await.unwrap().unwrap(), "old");
            }
        }
        client.exchange(b"GET written\r\n").await;

        writer.set("written", "new").await.unwrap();
        writer.invalidate_prefix("invalid").await.unwrap();
        assert!(
            timeout(SECOND, client.pushes()).await.unwrap().unwrap().starts_with(b">2\r\n$10\r\ninvalidate")
        );
        sleep(3 * SECOND).await;
        assert_eq!(reader.get("written").await.unwrap().unwrap(), "new");
        assert_eq!(reader.get("invalidated").await, Ok(None));

        let push = async {
            sleep(SECOND).await;
            writer.list("jobs").push_back("job").await.unwrap();
        };
        let jobs = reader.list("jobs");
        let (popped, ()) = tokio::join!(jobs.pop_front_timeout(10 * SECOND), push);
        assert_eq!(popped.unwrap().unwrap(), "job");
    });
}
