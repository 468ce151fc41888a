//! Tests workers that own nothing, beside three servers.

use std::num::{NonZeroU16, NonZeroUsize};
use std::time::Duration;

use rumour::internals::LocalServer;
use rumour::rate_limit::Quota;
use rumour::{CacheError, Consistency, EvictionPolicy, NamespaceSettings, NodeBuilder, Partition, Route};
use rumour_sim::Simulation;
use rumour_sim::cluster::{Cluster, Cut};
use rumour_sim::net::LinkFaults;
use tokio::time::{Instant, sleep, timeout};

use crate::output_of;

const SERVERS: [usize; 3] = [0, 1, 2];
const WORKER: usize = 3;
const SECOND: Duration = Duration::from_secs(1);

/// Every server owns every key, unless the caller sets the replicas.
fn simulation(workers: usize) -> Simulation {
    simulation_with(workers, |builder| builder)
}

fn simulation_with(workers: usize, change: fn(NodeBuilder) -> NodeBuilder) -> Simulation {
    Simulation::new(1).nodes(SERVERS.len() + workers).configure(move |node, builder| {
        let builder = change(builder)
            .bootstrap_expect(NonZeroUsize::new(SERVERS.len()).unwrap())
            .lease_limit(10 * SECOND)
            .namespace(NamespaceSettings::new("users", "user:").load_within(SECOND));
        if node < WORKER { builder } else { builder.own_nothing() }
    })
}

/// Runs a script with `replicas = all`, and with two copies of each key.
fn with_both_placements<F: Future<Output = ()> + 'static>(workers: usize, script: fn(Cluster) -> F) {
    for simulation in [simulation(workers), simulation(workers).replicas(NonZeroU16::new(2).unwrap())] {
        output_of(simulation.run(move |cluster| async move {
            sleep(5 * SECOND).await;
            Box::pin(script(cluster)).await;
        }));
    }
}

async fn wait_until(what: &str, within: Duration, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + within;
    while !holds() {
        assert!(Instant::now() < deadline, "timed out before {what}");
        sleep(within / 100).await;
    }
}

/// The bound is far below `accept_loss_after`, for which an absent owner is awaited.
async fn await_removal(cluster: &Cluster) {
    let has_none = |server| cluster.engine(server).unwrap().status().tombstones == 0;
    wait_until("the tombstones went", 60 * SECOND, || SERVERS.into_iter().all(has_none)).await;
}

async fn await_ready(cluster: &Cluster, within: Duration) {
    let engine = cluster.engine(WORKER).unwrap();
    wait_until("the worker was ready", within, || engine.check_ready().is_ok()).await;
}

async fn use_keys(cluster: Cluster) {
    let cache = cluster.cache(WORKER).unwrap();
    for level in [Consistency::One, Consistency::Quorum, Consistency::All] {
        let cache = cache.with(level);
        cache.set("key", "value").await.unwrap();
        assert_eq!(cache.get("key").await.unwrap().unwrap(), "value");
        assert!(cache.delete("key").await.unwrap());
        assert_eq!(cache.get("key").await.unwrap(), None);
    }
    assert_eq!(cache.counter("hits").add(2).await.unwrap(), 2);
    assert!(cache.map("cart").put("tea", "1").await.unwrap());
    assert_eq!(cache.get_or_compute("user:1", async || "ada").await.unwrap().unwrap(), "ada");

    let other = cluster.cache(WORKER + 1).unwrap();
    sleep(SECOND).await;
    for _ in 0..5 {
        assert_eq!(other.get("user:1").await.unwrap().unwrap(), "ada");
    }
    assert!(other.engine().status().slots.near_hits > 0);
    cache.invalidate_prefix("user:").await.unwrap();
    sleep(3 * SECOND).await;
    assert_eq!(other.get("user:1").await.unwrap(), None);

    let mut client = LocalServer::new(cluster.engine(WORKER).unwrap()).connect();
    assert_eq!(client.exchange(b"SET a 1\r\nINCR a\r\nMSET b 1 c 2\r\n").await, "+OK\r\n:2\r\n+OK\r\n");
    assert_eq!(client.exchange(b"KEYS hit*\r\n").await, "*1\r\n$4\r\nhits\r\n");
    sleep(SECOND).await;
    assert_eq!(cache.engine().status().slots.strays, 0);
    assert_eq!(client.exchange(b"FLUSHALL\r\n").await, "+OK\r\n");
    cluster.crash(WORKER);
    sleep(SECOND).await;
    assert_eq!(other.counter("hits").get().await.unwrap(), 0);
}

#[test]
fn worker_reads_writes_loads_and_flushes() {
    with_both_placements(2, use_keys);
}

async fn coordinate(cluster: Cluster) {
    let cache = cluster.cache(WORKER).unwrap();
    let other = cluster.cache(WORKER + 1).unwrap();
    cache.list("jobs").push_back("job").await.unwrap();
    assert_eq!(other.list("jobs").pop_front_timeout(SECOND).await.unwrap().unwrap(), "job");

    let mut orders = other.subscribe(["orders"]);
    let limiters = [&cache, &other].map(|cache| cache.rate_limiter("logins", Quota::per_minute(2)));
    assert!(limiters[0].check_cost("ada", 2).is_allowed);
    sleep(2 * SECOND).await;
    assert!(!limiters[1].check("ada").is_allowed);
    cache.publish("orders", "42").await.unwrap();
    assert_eq!(timeout(SECOND, orders.recv()).await.unwrap().unwrap().payload, "42");

    let first = cache.lock("lock").lease(5 * SECOND).wait(60 * SECOND).await.unwrap();
    let fence = first.fence();
    first.release().await.unwrap();
    let second = other.lock("lock").lease(5 * SECOND).wait(60 * SECOND).await.unwrap();
    assert!(second.fence() > fence);
    second.release().await.unwrap();
}

#[test]
fn workers_share_queues_messages_limits_and_locks() {
    with_both_placements(2, coordinate);
}

#[test]
fn worker_is_ready_within_a_second_and_its_answered_write_survives_it() {
    with_both_placements(2, |cluster| async move {
        cluster.stop(WORKER).await.unwrap();
        // The servers still list this one when the other starts.
        cluster.crash(WORKER + 1);
        cluster.start(WORKER).await.unwrap();
        await_ready(&cluster, SECOND).await;

        cluster.cache(WORKER).unwrap().set("key", "value").await.unwrap();
        cluster.crash(WORKER);
        let server = cluster.cache(0).unwrap().with(Consistency::All);
        assert_eq!(server.get("key").await.unwrap().unwrap(), "value");
    });
}

#[test]
#[ignore = "takes over 20 s"]
fn release_only_death_of_fifteen_of_twenty_workers_blocks_nothing() {
    const SURVIVORS: usize = 8;
    output_of(simulation(20).replicas(NonZeroU16::new(3).unwrap()).run(|cluster| async move {
        sleep(3 * SECOND).await;
        let server = cluster.engine(0).unwrap();
        let before = server.configuration().unwrap();
        assert_eq!(before.members().len(), SERVERS.len());
        for worker in SURVIVORS..cluster.len() {
            cluster.cache(worker).unwrap().set(format!("last:{worker}"), "value").await.unwrap();
        }
        (SURVIVORS..cluster.len()).for_each(|worker| cluster.crash(worker));

        for worker in SURVIVORS..cluster.len() {
            sleep(SECOND).await;
            for node in 0..SURVIVORS {
                let cache = cluster.cache(node).unwrap().with(Consistency::Quorum);
                let began = Instant::now();
                assert!(cache.get(format!("last:{worker}")).await.unwrap().is_some());
                cache.set("key", "value").await.unwrap();
                assert!(cache.delete("key").await.unwrap());
                assert!(began.elapsed() < SECOND / 2);
            }
        }
        await_removal(&cluster).await;
        wait_until("the dead were unlisted", 60 * SECOND, || server.members().len() == SURVIVORS).await;
        assert_eq!(server.configuration().unwrap(), before);
        assert_eq!(server.status().replication.queued, 0);
    }));
}

/// The worker has a near copy and an unconfirmed write of keys that are deleted in its absence.
async fn return_after_deletes(cluster: Cluster, is_paused: bool) {
    let worker = cluster.cache(WORKER).unwrap();
    let server = cluster.cache(0).unwrap().with(Consistency::All);
    server.set("read", "old").await.unwrap();
    for _ in 0..3 {
        assert!(worker.get("read").await.unwrap().is_some());
    }

    cluster.cut(Cut::BothWays, &SERVERS, &[WORKER]);
    assert!(matches!(worker.set("written", "old").await, Err(CacheError::Unconfirmed { .. })));
    if is_paused {
        cluster.pause(WORKER);
    }
    server.delete("read").await.unwrap();
    server.delete("written").await.unwrap();
    await_removal(&cluster).await;
    if !is_paused {
        sleep(5 * SECOND).await;
        assert!(matches!(worker.set("refused", "old").await, Err(CacheError::Unanswered)));
        assert!(matches!(worker.get("written").await, Err(CacheError::Unanswered)));
        assert!(worker.engine().check_ready().is_err());
    }

    cluster.heal();
    sleep(25 * SECOND).await;
    for key in ["read", "written", "refused"] {
        assert_eq!(worker.get(key).await.unwrap(), None, "{key}");
        assert_eq!(server.get(key).await.unwrap(), None, "{key}");
    }
    assert_eq!(worker.engine().status().slots.strays, 0);
    worker.set("written", "new").await.unwrap();
    assert_eq!(server.get("written").await.unwrap().unwrap(), "new");
}

#[test]
fn partitioned_worker_resurrects_nothing() {
    with_both_placements(1, |cluster| return_after_deletes(cluster, false));
}

#[test]
fn paused_worker_resurrects_nothing() {
    with_both_placements(1, |cluster| return_after_deletes(cluster, true));
}

#[test]
fn worker_follows_servers_that_restart_together() {
    with_both_placements(1, |cluster| async move {
        for server in SERVERS {
            cluster.crash(server);
        }
        for server in SERVERS {
            cluster.start(server).await.unwrap();
        }
        sleep(30 * SECOND).await;
        let worker = cluster.cache(WORKER).unwrap().with(Consistency::Quorum);
        worker.set("key", "value").await.unwrap();
        assert_eq!(worker.get("key").await.unwrap().unwrap(), "value");
    });
}

#[test]
fn wait_counts_no_workers() {
    output_of(simulation(2).run(|cluster| async move {
        sleep(5 * SECOND).await;
        for (node, expected) in [(0, ":2\r\n"), (WORKER, ":3\r\n")] {
            let mut client = LocalServer::new(cluster.engine(node).unwrap()).connect();
            assert_eq!(client.exchange(b"SET a 1\r\n").await, "+OK\r\n");
            assert_eq!(client.exchange(b"WAIT 4 500\r\n").await, expected);
        }
    }));
}

#[test]
fn dead_worker_delays_no_handover_under_the_preset() {
    let preset = simulation_with(2, |builder| builder.route(Route::All).partition(Partition::Majority));
    output_of(preset.run(|cluster| async move {
        sleep(10 * SECOND).await;
        let worker = cluster.cache(WORKER).unwrap();
        assert_eq!(worker.counter("hits").add(1).await.unwrap(), 1);

        cluster.crash(WORKER + 1);
        let count = async {
            for expected in 2..60 {
                let began = Instant::now();
                assert_eq!(worker.counter("hits").add(1).await.unwrap(), expected);
                assert!(began.elapsed() < 2 * SECOND);
                sleep(SECOND / 10).await;
            }
        };
        let (stopped, ()) = tokio::join!(cluster.stop(0), count);
        stopped.unwrap();
    }));
}

#[test]
fn writes_of_a_worker_survive_a_move_of_slots() {
    output_of(simulation(1).replicas(NonZeroU16::new(2).unwrap()).run(|cluster| async move {
        sleep(5 * SECOND).await;
        let worker = cluster.cache(WORKER).unwrap();
        let write = async {
            for key in 0..100 {
                worker.set(format!("key:{key}"), "value").await.unwrap();
                sleep(SECOND / 20).await;
            }
        };
        let (left, ()) = tokio::join!(cluster.leave(2), write);
        left.unwrap();

        cluster.crash(WORKER);
        let server = cluster.cache(0).unwrap().with(Consistency::All);
        for key in 0..100 {
            assert!(server.get(format!("key:{key}")).await.unwrap().is_some(), "{key}");
        }
    }));
}

#[test]
fn full_servers_evict_while_a_worker_is_dead() {
    const LIMIT: u64 = 1 << 20;
    output_of(simulation_with(2, |builder| builder.max_memory(LIMIT)).run(|cluster| async move {
        sleep(5 * SECOND).await;
        cluster.crash(WORKER + 1);
        let worker = cluster.cache(WORKER).unwrap();
        for key in 0..600 {
            worker.set(format!("key:{key}"), "v".repeat(4000)).await.unwrap();
            sleep(SECOND / 100).await;
        }
        let fits = |server| cluster.engine(server).unwrap().status().memory.used_bytes <= LIMIT;
        wait_until("the servers had evicted", 5 * SECOND, || SERVERS.into_iter().all(fits)).await;
    }));
}

#[test]
fn worker_refuses_growing_writes_while_servers_are_full() {
    const LIMIT: u64 = 1 << 20;
    let limited =
        simulation_with(1, |builder| builder.max_memory(LIMIT).eviction(EvictionPolicy::NoEviction));
    output_of(limited.run(|cluster| async move {
        sleep(5 * SECOND).await;
        let worker = cluster.cache(WORKER).unwrap();
        for key in 0..200 {
            let written = worker.set(format!("key:{key}"), "v".repeat(10_000)).await;
            assert!(matches!(written, Ok(true) | Err(CacheError::OutOfMemory)), "{written:?}");
            sleep(SECOND / 50).await;
        }
        assert!(cluster.engine(0).unwrap().status().memory.used_bytes < LIMIT + LIMIT / 4);
        assert_eq!(worker.counter("hits").add(1).await, Err(CacheError::OutOfMemory));
        let mut client = LocalServer::new(cluster.engine(WORKER).unwrap()).connect();
        assert!(client.exchange(b"SET a 1\r\n").await.starts_with(b"-OOM"));

        assert!(worker.get("key:0").await.unwrap().is_some());
        for key in 0..40 {
            assert!(worker.delete(format!("key:{key}")).await.unwrap());
        }
        sleep(SECOND).await;
        worker.set("key", "value").await.unwrap();
    }));
}

#[test]
fn workers_that_come_and_go_leave_nothing_behind() {
    output_of(simulation(6).run(|cluster| async move {
        sleep(5 * SECOND).await;
        let server = cluster.engine(0).unwrap();
        let before = server.configuration().unwrap();
        for worker in WORKER..cluster.len() {
            cluster.stop(worker).await.unwrap();
        }
        for worker in WORKER..cluster.len() {
            cluster.start(worker).await.unwrap();
            sleep(SECOND).await;
            let cache = cluster.cache(worker).unwrap();
            cache.set("key", "value").await.unwrap();
            cache.delete("key").await.unwrap();
            cluster.crash(worker);
        }
        await_removal(&cluster).await;
        wait_until("the dead were unlisted", 60 * SECOND, || server.members().len() == SERVERS.len()).await;
        assert_eq!(server.configuration().unwrap(), before);
    }));
}

#[test]
fn requests_to_all_nodes_await_only_live_workers() {
    output_of(simulation(2).run(|cluster| async move {
        sleep(5 * SECOND).await;
        let _orders = cluster.cache(WORKER).unwrap().subscribe(["orders"]);
        let mut client = LocalServer::new(cluster.engine(0).unwrap()).connect();
        cluster.stall(WORKER + 1);

        let mut limit = SECOND / 2;
        for (command, expected) in [
            ("SCRIPT FLUSH", "+OK"),
            ("PUBSUB NUMSUB orders", ":1\r\n"),
            ("EVALSHA 0123456789012345678901234567890123456789 0", "-NOSCRIPT"),
            (
                r##"FUNCTION LOAD "#!lua name=shop\nredis.register_function('f', function() end)""##,
                "$4\r\nshop",
            ),
        ] {
            let began = Instant::now();
            let reply = client.exchange(format!("{command}\r\n").as_bytes()).await;
            assert!(String::from_utf8_lossy(reply.as_ref()).contains(expected), "{command}: {reply:?}");
            assert!(began.elapsed() < limit, "{command}");
            limit = SECOND / 4;
        }
    }));
}

#[test]
fn dead_worker_barely_delays_a_stop() {
    let [usual, delayed] = [false, true].map(|is_dead| {
        output_of(simulation(1).run(move |cluster| async move {
            sleep(5 * SECOND).await;
            if is_dead {
                cluster.crash(WORKER);
            }
            cluster.cache(0).unwrap().invalidate_prefix("user:").await.unwrap();
            let began = Instant::now();
            cluster.stop(0).await.unwrap();
            began.elapsed()
        }))
    });
    assert!(delayed < usual + SECOND, "{delayed:?} against {usual:?}");
}

#[test]
fn slow_worker_holds_back_no_tombstones_and_returns() {
    with_both_placements(1, |cluster| async move {
        for server in SERVERS {
            cluster.slow_down(WORKER, server, Some(LinkFaults { latency_ms: 5_500, ..LinkFaults::NONE }));
        }
        let cache = cluster.cache(0).unwrap().with(Consistency::All);
        cache.set("key", "value").await.unwrap();
        cache.delete("key").await.unwrap();
        await_removal(&cluster).await;

        for server in SERVERS {
            cluster.slow_down(WORKER, server, None);
        }
        sleep(45 * SECOND).await;
        let worker = cluster.cache(WORKER).unwrap().with(Consistency::All);
        assert_eq!(worker.get("key").await.unwrap(), None);
    });
}

#[test]
fn redis_clients_discover_no_other_workers() {
    output_of(simulation(2).run(|cluster| async move {
        sleep(5 * SECOND).await;
        for (node, expected) in [(0, "cluster_known_nodes:3"), (WORKER, "cluster_known_nodes:4")] {
            let mut client = LocalServer::new(cluster.engine(node).unwrap()).connect();
            let reply = client.exchange(b"CLUSTER INFO\r\n").await;
            assert!(String::from_utf8_lossy(reply.as_ref()).contains(expected), "{reply:?}");
        }
    }));
}
