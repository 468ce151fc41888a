//! Tests that commands which are sent to different nodes with default settings give the result of one server.

use std::num::NonZeroU16;
use std::time::Duration;

use futures_util::future::join_all;
use rumour::internals::LocalServer;
use rumour_sim::Simulation;
use rumour_sim::cluster::Cluster;
use rumour_sim::net::LinkFaults;
use tokio::time::{Instant, sleep};

use crate::deposed::{SECOND, call, send};
use crate::output_of;

const LAG_LIMIT: Duration = Duration::from_millis(270);

/// The commands for one type. `K` stands for the key, and `L` for another key with the same hash tag.
struct Commands {
    setup: &'static str,
    /// Writes that are answered before the other nodes have them.
    merging: &'static [&'static str],
    /// Commands that must see every write that was answered before them.
    dependent: &'static [&'static str],
    read: &'static str,
}

const TYPES: &[Commands] = &[
    Commands {
        setup: "SET K 10",
        merging: &["SET K 5", "DEL K", "INCR K", "EXPIREAT K 4000000000"],
        dependent: &[
            "APPEND K 1",
            "SET K 7 NX",
            "SET K 7 XX KEEPTTL",
            "GETDEL K",
            "GETSET K 8",
            "SETBIT K 6 1",
            "DELIFEQ K 5",
            "COPY K L",
            "RENAME K L",
            "MSETNX K 1 L 2",
            "EVAL return(redis.call('INCR',KEYS[1])) 1 K",
            "WATCH K; GET K; MULTI; SET K 9; EXEC",
            "MULTI; INCR L; APPEND K 2; EXEC",
            "RPUSH K job",
        ],
        read: "TYPE K; EXPIRETIME K; MGET K L",
    },
    Commands {
        setup: "HSET K a 1",
        merging: &["HSET K b 2", "HSET K a 3", "HINCRBY K b 4", "HDEL K a", "DEL K"],
        dependent: &[
            "HDEL K a b",
            "HSETNX K b 5",
            "HGETDEL K FIELDS 1 b",
            "HEXPIREAT K 4000000000 FIELDS 2 a b",
        ],
        read: "HMGET K a b; HEXPIRETIME K FIELDS 2 a b",
    },
    Commands {
        setup: "SADD K a",
        merging: &["SADD K b", "SREM K a", "DEL K"],
        dependent: &["SREM K a b", "SMOVE K L b", "SUNIONSTORE L K", "MULTI; SADD L c; SREM K b; EXEC"],
        read: "SMISMEMBER K a b; SMISMEMBER L a b c",
    },
    Commands {
        setup: "ZADD K 5 a",
        merging: &["ZADD K 1 b", "ZINCRBY K 4 a", "ZREM K a"],
        dependent: &[
            "ZREM K b",
            "ZREMRANGEBYSCORE K 0 6",
            "ZPOPMIN K",
            "ZADD K CH GT 7 a",
            "ZRANGESTORE L K 0 -1",
        ],
        read: "ZRANGE K 0 -1 WITHSCORES; ZRANGE L 0 -1 WITHSCORES",
    },
];

fn run<F: Future<Output = ()> + 'static>(nodes: usize, script: impl FnOnce(Cluster) -> F + Send + 'static) {
    let simulation = Simulation::new(1).nodes(nodes).replicas(NonZeroU16::new(3).unwrap());
    output_of(simulation.configure(|_, node| node).run(|cluster| async move {
        sleep(20 * SECOND).await;
        Box::pin(script(cluster)).await;
    }));
}

/// Sends two commands back to back to two nodes. Returns the second reply, and the data that every node has in the end.
async fn outcome(
    cluster: &Cluster,
    commands: &Commands,
    tag: &str,
    steps: [(usize, &str); 2],
) -> [String; 2] {
    let with_keys = |commands: &str| {
        let named = |command: &str| {
            let words = command.split(' ').map(|word| match word {
                "K" | "L" => format!("{{{tag}}}{word}"),
                _ => word.to_owned(),
            });
            Vec::from_iter(words).join(" ")
        };
        Vec::from_iter(commands.split("; ").map(named)).join("; ")
    };
    call(cluster, 0, &with_keys(commands.setup)).await;
    sleep(SECOND / 20).await;

    call(cluster, steps[0].0, &with_keys(steps[0].1)).await;
    let reply = send(cluster, steps[1].0, &with_keys(steps[1].1)).await;

    sleep(SECOND / 20).await;
    let data = send(cluster, 0, &with_keys(commands.read)).await;
    for node in 1..cluster.len() {
        assert_eq!(send(cluster, node, &with_keys(commands.read)).await, data, "{steps:?} at node {node}");
    }
    [reply, data]
}

fn assert_dependent_commands_see_earlier_writes(nodes: usize) {
    run(nodes, move |cluster| async move {
        let mut number = 0;
        for commands in TYPES {
            for (first, second) in
                commands.merging.iter().flat_map(|a| commands.dependent.iter().map(move |b| (*a, *b)))
            {
                number += 1;
                let one = number % nodes;
                let other = (one + 1 + number / nodes % (nodes - 1)) % nodes;
                let expected =
                    outcome(&cluster, commands, &format!("one{number}"), [(0, first), (0, second)]).await;
                let steps = [(one, first), (other, second)];
                assert_eq!(
                    outcome(&cluster, commands, &format!("two{number}"), steps).await,
                    expected,
                    "{steps:?}"
                );
            }
        }
    });
}

#[test]
fn dependent_commands_see_earlier_writes_on_three_nodes() {
    assert_dependent_commands_see_earlier_writes(3);
}

#[test]
fn dependent_commands_see_earlier_writes_on_five_nodes() {
    assert_dependent_commands_see_earlier_writes(5);
}

#[test]
fn simultaneous_commands_that_cannot_merge_take_effect_one_at_a_time() {
    run(5, |cluster| async move {
        let everywhere =
            async |commands: &str| join_all((0..5).map(|node| call(&cluster, node, commands))).await;
        call(&cluster, 1, "SET token once; ZADD jobs 1 only").await;
        for (commands, success) in
            [("SET lock mine NX", "+OK"), ("GETDEL token", "once"), ("ZPOPMIN jobs", "only")]
        {
            let replies = everywhere(commands).await;
            assert_eq!(replies.iter().filter(|reply| reply.contains(success)).count(), 1, "{replies:?}");
        }

        everywhere("APPEND text x").await;
        assert_eq!(call(&cluster, 2, "STRLEN text").await, ":5\r\n");

        let replies = everywhere("WATCH seat; EXISTS seat; MULTI; SET seat mine; EXEC").await;
        let has_won = |reply: &&String| reply.contains(":0\r\n") && reply.ends_with("*1\r\n+OK\r\n");
        assert_eq!(replies.iter().filter(has_won).count(), 1, "{replies:?}");
    });
}

#[test]
fn rust_calls_follow_the_same_rule() {
    run(3, |cluster| async move {
        let caches = [0, 1, 2].map(|node| cluster.cache(node).unwrap());
        let granted =
            join_all(caches.iter().map(|cache| cache.set("lock", "mine").if_absent().into_future())).await;
        assert_eq!(granted.iter().filter(|granted| **granted == Ok(true)).count(), 1, "{granted:?}");

        caches[1].delete("lock").await.unwrap();
        assert_eq!(caches[2].set("lock", "renewed").if_present().await, Ok(false));

        caches[1].map("user").put("name", "ada").await.unwrap();
        assert_eq!(caches[2].map("user").remove("name").await, Ok(true));

        caches[0].list("jobs").push_back("old").await.unwrap();
        caches[1].delete("jobs").await.unwrap();
        assert_eq!(caches[0].list("jobs").pop_front().await, Ok(None));
    });
}

#[test]
fn merging_writes_wait_for_no_other_region() {
    const FAR: Duration = Duration::from_millis(100);
    run(3, |cluster| async move {
        let mut far = LinkFaults::NONE;
        far.latency_ms = 50;
        cluster.crash(2);
        for near in [0, 1] {
            cluster.slow_down(near, 2, Some(far));
            cluster.slow_down(2, near, Some(far));
        }
        cluster.start(2).await.unwrap();
        sleep(20 * SECOND).await;

        call(&cluster, 1, "SADD members a b").await;
        let began = Instant::now();
        assert_eq!(call(&cluster, 0, "SREM members a").await, ":1\r\n");
        call(
            &cluster,
            0,
            "SET value 1; INCR count; EXPIRE count 60 NX; HSET user a 1; HDEL user a; DEL value",
        )
        .await;
        call(&cluster, 2, "MULTI; INCR tries; EXPIRE tries 60; ZREM ranks a; EXEC").await;
        assert!(began.elapsed() < FAR / 2, "{:?}", began.elapsed());

        call(&cluster, 2, "SET new 1").await;
        assert_eq!(call(&cluster, 0, "EXPIRE new 60").await, ":1\r\n");
    });
}

#[test]
fn silent_member_delays_one_removal_and_is_awaited_again_once_it_answers() {
    run(3, |cluster| async move {
        cluster.pause(2);
        for allowed in [LAG_LIMIT, LAG_LIMIT / 10, LAG_LIMIT / 10] {
            let began = Instant::now();
            call(&cluster, 1, "SADD members a").await;
            assert_eq!(call(&cluster, 0, "SREM members a").await, ":1\r\n");
            assert!(began.elapsed() <= allowed, "{:?}", began.elapsed());
            sleep(SECOND / 50).await;
        }

        cluster.resume(2);
        sleep(SECOND).await;
        call(&cluster, 2, "SADD members b").await;
        assert_eq!(call(&cluster, 0, "SREM members b").await, ":1\r\n");
    });
}

#[test]
fn concurrent_and_pipelined_removals_share_their_rounds() {
    run(3, |cluster| async move {
        let datagrams = || cluster.world().network().traffic().delivered;
        let (before, began) = (datagrams(), Instant::now());
        let pipeline = ["SREM members a; GET other"; 20].join("; ");
        join_all((0..50).map(|_| call(&cluster, 0, &pipeline))).await;
        assert!(began.elapsed() <= Duration::from_millis(12), "{:?}", began.elapsed());
        assert!(datagrams() - before < 30, "{}", datagrams() - before);
    });
}

#[test]
fn unchanged_member_aborts_no_transaction_and_causes_no_event_or_conflict() {
    run(3, |cluster| async move {
        let connect = |node| LocalServer::new(cluster.engine(node).unwrap()).connect();
        let large = String::from_iter((0..600).map(|member| format!(" member{member}")));
        call(&cluster, 0, &format!("SADD small a; ZADD ranks 1 a; SADD large a{large}")).await;
        sleep(SECOND).await;
        for (key, repeat, change) in [
            ("small", "SADD small a", "SADD small a b"),
            ("large", "SADD large a a", "SADD large b"),
            ("ranks", "ZADD ranks 1 a", "ZADD ranks 2 a"),
        ] {
            for (write, is_change) in [(repeat, false), (change, true)] {
                let (mut watcher, mut reader) = (connect(1), connect(2));
                watcher.exchange(format!("WATCH {key}\r\n").as_bytes()).await;
                reader.exchange(format!("HELLO 3\r\nCLIENT TRACKING ON\r\nTYPE {key}\r\n").as_bytes()).await;
                let conflicts = cluster.conflicts();

                join_all((0..3).map(|node| call(&cluster, node, write))).await;
                sleep(SECOND / 10).await;

                let replies = watcher.exchange(b"MULTI\r\nPING\r\nEXEC\r\n").await;
                assert_eq!(replies.ends_with(b"*-1\r\n"), is_change, "{write}");
                assert_eq!(reader.exchange(b"PING\r\n").await != "+PONG\r\n", is_change, "{write}");
                assert_eq!(cluster.conflicts(), conflicts, "{write}");
            }
        }

        call(&cluster, 0, "CONFIG SET notify-keyspace-events KEA").await;
        let mut subscriber = connect(0);
        subscriber.exchange(b"SUBSCRIBE __keyevent@0__:sadd\r\n").await;
        for (member, events) in [("a", 0), ("c", 1)] {
            call(&cluster, 0, &format!("SADD small {member}")).await;
            sleep(SECOND / 10).await;
            let messages = subscriber.exchange(b"PING\r\n").await;
            assert_eq!(String::from_utf8_lossy(&messages).matches("small").count(), events);
        }
    });
}

#[test]
fn login_limiter_always_gets_an_expiry() {
    run(3, |cluster| async move {
        for user in 0..27 {
            let (nodes, key) = ([user % 3, user / 3 % 3, user / 9], format!("tries:{user}"));
            call(&cluster, nodes[0], &format!("INCR {key}; EXPIRE {key} 600")).await;
            sleep(SECOND / 10).await;

            call(&cluster, nodes[1], &format!("DEL {key}")).await;
            sleep(Duration::from_millis(1)).await;
            if call(&cluster, nodes[2], &format!("INCR {key}")).await == ":1\r\n" {
                sleep(Duration::from_millis(1)).await;
                call(&cluster, nodes[0], &format!("EXPIRE {key} 600")).await;
            }

            sleep(SECOND / 10).await;
            for node in 0..3 {
                assert_ne!(call(&cluster, node, &format!("TTL {key}")).await, ":-1\r\n", "{nodes:?}");
            }
        }
    });
}
