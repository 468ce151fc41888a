//! Tests that commands do not run after a pause or a handover during which their client may have given up.

use std::future::{pending, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use rumour::Tuning;
use rumour::internals::{LocalConnection, LocalServer};
use rumour_sim::cluster::{Cluster, Writers};
use rumour_sim::runner::{Settings, run};
use tokio::time::{Instant, sleep, sleep_until};

use crate::output_of;
use crate::slow_members::{preset, primaries, set_round_trip};

const SECOND: Duration = Duration::from_secs(1);
/// Each of these writes the key `~late`.
const WRITES: [&str; 4] = [
    "SET ~late v\r\n",
    "SET ~other v\r\nSET ~late v\r\n",
    "MULTI\r\nSET ~late v\r\nEXEC\r\n",
    "EVAL \"return redis.call('SET', KEYS[1], 'v')\" 1 ~late\r\n",
];

fn with_three_nodes<F: Future<Output = ()> + 'static>(script: impl FnOnce(Cluster) -> F + Send + 'static) {
    output_of(run(Settings::new(1), move |world| async move {
        let cluster = Cluster::new(world, 3, Tuning::default(), Writers::Anyone);
        cluster.start_all().await;
        sleep(10 * SECOND).await;
        script(cluster.clone()).await;
        cluster.end().await;
    }));
}

async fn connect(cluster: &Cluster, node: usize, route: &str) -> LocalConnection {
    let mut connection = LocalServer::new(cluster.engine(node).unwrap()).connect();
    assert_eq!(connection.exchange(format!("RUMOUR.ROUTE {route}\r\n").as_bytes()).await, "+OK\r\n");
    connection
}

/// Sends routed commands as a client that stays.
async fn ask(cluster: &Cluster, node: usize, commands: &str) -> Bytes {
    connect(cluster, node, "all").await.exchange_until(commands.as_bytes(), pending).await.unwrap()
}

/// Sends routed commands as a client that closes its connection at `leaves_at`.
async fn abandon(cluster: &Cluster, node: usize, commands: String, leaves_at: Instant) {
    let mut connection = connect(cluster, node, "all").await;
    let has_left = || async move {
        if Instant::now() < leaves_at {
            sleep_until(leaves_at).await;
        }
    };
    connection.exchange_until(commands.as_bytes(), has_left).await;
}

/// Returns the primary, once its election is long past.
async fn elect(cluster: &Cluster) -> usize {
    assert_eq!(ask(cluster, 0, "SET ~first v\r\n").await, "+OK\r\n");
    sleep(5 * SECOND).await;
    let leads = |node: &usize| cluster.engine(*node).unwrap().status().routing.is_some_and(|it| it.slots > 0);
    (0..3).find(leads).unwrap()
}

#[test]
fn pause_closes_earlier_connections_under_every_route() {
    with_three_nodes(|cluster| async move {
        for route in ["local", "all"] {
            let mut connections = join_all(WRITES.map(|_| connect(&cluster, 0, route))).await;
            cluster.pause(0);
            sleep(12 * SECOND).await;
            connections.push(LocalServer::new(cluster.engine(0).unwrap()).connect());
            cluster.resume(0);
            for (connection, write) in connections.iter_mut().zip(WRITES.iter().cycle()) {
                assert_eq!(connection.exchange_until(write.as_bytes(), pending).await, None, "{write}");
            }
            sleep(20 * SECOND).await;
            assert_eq!(ask(&cluster, 0, "EXISTS ~late\r\n").await, ":0\r\n", "{route}");
        }
    });
}

#[test]
fn short_pause_and_idle_time_close_nothing() {
    with_three_nodes(|cluster| async move {
        let mut connection = connect(&cluster, 0, "local").await;
        sleep(10 * SECOND).await;
        cluster.pause(0);
        sleep(SECOND).await;
        cluster.resume(0);
        assert_eq!(connection.exchange_until(b"PING\r\n", pending).await.unwrap(), "+PONG\r\n");
    });
}

#[test]
fn command_held_through_a_failover_runs_only_if_its_client_has_stayed() {
    with_three_nodes(|cluster| async move {
        let cluster = &cluster;
        let primary = elect(cluster).await;
        let followers = [(primary + 1) % 3, (primary + 2) % 3];
        cluster.crash(primary);
        let leaves_at = Instant::now() + SECOND;

        // A write that was sent to the crashed primary would be in doubt. These wait behind a read instead.
        let held = |write: &str| format!("EXISTS ~first\r\nPING\r\n{write}");
        let abandoned = followers
            .into_iter()
            .flat_map(|node| WRITES.map(|write| abandon(cluster, node, held(write), leaves_at)));
        let awaited = held("SET ~awaited v\r\n");
        let (_, replies) = join(join_all(abandoned), ask(cluster, followers[1], &awaited)).await;

        assert_eq!(replies, ":1\r\n+PONG\r\n+OK\r\n");
        assert_eq!(ask(cluster, followers[0], "EXISTS ~late ~other\r\n").await, ":0\r\n");
    });
}

#[test]
fn client_that_sends_and_closes_is_served_during_and_after_the_first_election() {
    with_three_nodes(|cluster| async move {
        for node in [2, 1, 0] {
            let mut connection = connect(&cluster, node, "all").await;
            let replies = connection.exchange_until(b"SET ~a v\r\nPING\r\nSET ~b v\r\n", || ready(())).await;
            assert_eq!(replies.unwrap(), "+OK\r\n+PONG\r\n+OK\r\n", "{node}");
            sleep(5 * SECOND).await;
        }
    });
}

#[test]
fn command_held_through_a_graceful_handover_runs_only_if_its_client_has_stayed() {
    output_of(preset().run(|cluster| async move {
        let cluster = &cluster;
        // The handover takes several round trips, and the clients leave after one.
        (0..3).for_each(|node| set_round_trip(cluster, node, 100));
        sleep(20 * SECOND).await;
        let primary = elect(cluster).await;
        cluster.engine(primary).unwrap().move_primary().await.unwrap();
        let began = Instant::now();
        let leaves_at = began + SECOND / 10;

        let abandoned =
            (0..3).flat_map(|node| WRITES.map(|write| abandon(cluster, node, write.to_owned(), leaves_at)));
        let awaited = (0..3).map(|node| ask(cluster, node, "INCR ~count\r\n"));
        let (_, mut replies) = join(join_all(abandoned), join_all(awaited)).await;
        assert!(began.elapsed() < 3 * SECOND, "{:?}", began.elapsed());

        replies.sort();
        assert_eq!(replies, [":1\r\n", ":2\r\n", ":3\r\n"]);
        assert_eq!(primaries(cluster), [(primary + 1) % 3]);
        assert_eq!(ask(cluster, primary, "EXISTS ~late ~other\r\n").await, ":0\r\n");
    }));
}

#[test]
fn client_that_sends_and_closes_is_served_while_a_member_connects() {
    with_three_nodes(|cluster| async move {
        let cluster = &cluster;
        assert_eq!(elect(cluster).await, 0);
        cluster.crash(2);
        set_round_trip(cluster, 2, 40);
        sleep(10 * SECOND).await;

        let send_and_close = |turn: u8| async move {
            sleep(SECOND / 100 * u32::from(turn)).await;
            let mut connection = connect(cluster, usize::from(turn % 2), "all").await;
            let reply = connection.exchange_until(b"SET ~a v\r\n", || ready(())).await;
            assert_eq!(reply.unwrap(), "+OK\r\n", "{turn}");
        };
        let (started, _) = join(cluster.start(2), join_all((0..200).map(send_and_close))).await;
        started.unwrap();
    });
}
