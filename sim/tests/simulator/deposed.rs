//! Tests that the writes which a replaced primary left unanswered do not take effect when it returns.

use std::num::{NonZeroU16, NonZeroU64, NonZeroUsize};
use std::time::Duration;

use futures_util::future::{join, join_all};
use rumour::internals::LocalServer;
use rumour::placement::Replicas;
use rumour::{Partition, Route};
use rumour_sim::Simulation;
use rumour_sim::cluster::{Cluster, Cut, node_name};
use tokio::time::{sleep, timeout};

use crate::output_of;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const FAILOVER: Duration = Duration::from_secs(12);
pub(crate) const HEALING: Duration = Duration::from_secs(30);

/// An answered write, an unanswered one, and a read that shows the difference.
const CASES: &[[&str; 3]] = &[
    ["SET string old", "SET string new", "GET string"],
    ["DEL created", "SET created new", "GET created"],
    ["SET deleted old", "DEL deleted", "GET deleted"],
    ["SET expired old", "PEXPIRE expired 500", "GET expired"],
    ["SET kept old EX 9000", "PERSIST kept", "PEXPIRETIME kept"],
    ["SETRANGE large 300000 old", "APPEND large new", "STRLEN large"],
    ["INCRBY counter 5", "INCR counter", "GET counter"],
    ["HSET hash a 1 b 2", "HDEL hash a; HINCRBY hash b 1; HSET hash c 3", "HMGET hash a b c"],
    ["SADD set a b", "SREM set a; SADD set c", "SMISMEMBER set a b c"],
    ["ZADD ranks 1 a 2 b", "ZPOPMIN ranks; ZINCRBY ranks 1 b", "ZRANGE ranks 0 -1 WITHSCORES"],
    ["RPUSH jobs a b", "LMOVE jobs active LEFT RIGHT", "LRANGE jobs 0 -1; LLEN active"],
    ["PFADD visitors a", "PFADD visitors b", "PFCOUNT visitors"],
    [
        "XADD log 1 a 1; XGROUP CREATE log readers 0",
        "XADD log 2 b 2; XREADGROUP GROUP readers one STREAMS log >",
        "XLEN log; XPENDING log readers",
    ],
    ["SET stock 1", "EVAL return(redis.call('DECR',KEYS[1])) 1 stock", "GET stock"],
    ["SET from old", "MULTI; RENAME from to; EXEC", "MGET from to"],
    ["SELECT 1; SET other old", "SELECT 1; FLUSHDB", "SELECT 1; GET other"],
];

/// Sends commands that are separated by semicolons. `^` stands for a space within an argument.
pub(crate) async fn send(cluster: &Cluster, node: usize, commands: &str) -> String {
    let mut requests = Vec::new();
    for command in commands.split("; ") {
        let words = Vec::from_iter(command.split(' ').map(|word| word.replace('^', " ")));
        requests.push(format!("*{}\r\n", words.len()));
        requests.extend(words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())));
    }
    let mut connection = LocalServer::new(cluster.engine(node).unwrap()).connect();
    String::from_utf8_lossy(&connection.exchange(requests.concat().as_bytes()).await).into_owned()
}

pub(crate) async fn call(cluster: &Cluster, node: usize, commands: &str) -> String {
    let replies = send(cluster, node, commands).await;
    let has_error = replies.lines().any(|line| line.starts_with('-'));
    assert!(!replies.is_empty() && !has_error, "{commands} at node {node}: {replies:?}");
    replies
}

/// Has a primary that was just cut off execute a write.
pub(crate) async fn leave_unanswered(cluster: &Cluster, node: usize, commands: &str) {
    let replies = timeout(SECOND / 5, send(cluster, node, commands)).await;
    assert!(replies.is_err(), "{commands}: {replies:?}");
}

/// Reads a node's own copy.
pub(crate) async fn read(cluster: &Cluster, node: usize, commands: &str) -> String {
    let replies = call(cluster, node, &format!("RUMOUR.ROUTE local; {commands}")).await;
    Vec::from_iter(replies.lines().skip(1)).join(" ")
}

pub(crate) async fn assert_everywhere(cluster: &Cluster, commands: &str, expected: &str) {
    for node in cluster.running() {
        assert_eq!(read(cluster, node, commands).await, expected, "{commands} at node {node}");
    }
}

/// Returns the running nodes, starting with the primary.
pub(crate) fn by_role(cluster: &Cluster) -> Vec<usize> {
    let mut nodes = cluster.running();
    let primary = cluster.engine(nodes[0]).unwrap().status().routing.unwrap().primary.unwrap();
    nodes.sort_by_key(|node| node_name(*node) != primary.as_str());
    nodes
}

pub(crate) async fn heal(cluster: &Cluster) {
    cluster.heal();
    sleep(HEALING).await;
}

/// Runs a script, which also gets the nodes [by role](by_role). The workers come last.
fn simulate<F: Future<Output = ()> + 'static>(
    servers: usize,
    workers: usize,
    script: fn(Cluster, Vec<usize>) -> F,
) {
    let simulation = Simulation::new(1).nodes(servers + workers).configure(move |node, builder| {
        let builder = builder
            .bootstrap_expect(NonZeroUsize::new(servers).unwrap())
            .accept_loss_after(Some(120 * SECOND))
            .lease_limit(10 * SECOND);
        if node < servers {
            builder.route(Route::All).partition(Partition::Majority)
        } else {
            builder.own_nothing()
        }
    });
    output_of(simulation.run(move |cluster| async move {
        sleep(15 * SECOND).await;
        let nodes = by_role(&cluster);
        Box::pin(script(cluster, nodes)).await;
    }));
}

/// Cuts off the first `minority` nodes, and leaves a write of each case unanswered. Returns the reads before that.
async fn diverge(cluster: &Cluster, nodes: &[usize], minority: usize) -> Vec<String> {
    let mut answered = Vec::new();
    for [write, _, query] in CASES {
        call(cluster, nodes[0], write).await;
        answered.push(read(cluster, nodes[0], query).await);
    }
    cluster.cut(Cut::BothWays, &nodes[..minority], &nodes[minority..]);
    join_all(CASES.iter().map(|[_, write, _]| leave_unanswered(cluster, nodes[0], write))).await;
    sleep(SECOND / 2).await;
    for ([_, write, query], before) in CASES.iter().zip(&answered) {
        assert_ne!(&read(cluster, nodes[minority - 1], query).await, before, "{write} has not run");
    }
    answered
}

/// Lets a successor answer, heals the cluster, and checks that only the answered writes have had an effect.
async fn assert_undone(cluster: &Cluster, nodes: &[usize], answered: &[String]) {
    sleep(FAILOVER).await;
    call(cluster, nodes[nodes.len() - 1], "SET successor 1").await;
    cluster
        .running()
        .into_iter()
        .filter(|node| cluster.is_paused(*node))
        .for_each(|node| cluster.resume(node));
    heal(cluster).await;
    for ([_, _, query], expected) in CASES.iter().zip(answered) {
        assert_everywhere(cluster, query, expected).await;
    }
    assert_everywhere(cluster, "GET successor", "$1 1").await;
}

#[test]
fn unanswered_writes_of_every_type_are_undone() {
    simulate(3, 0, |cluster, nodes| async move {
        let answered = diverge(&cluster, &nodes, 1).await;
        assert_undone(&cluster, &nodes, &answered).await;
    });
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_follower_in_the_minority_undoes_them_too() {
    simulate(5, 0, |cluster, nodes| async move {
        let answered = diverge(&cluster, &nodes, 2).await;
        assert_undone(&cluster, &nodes, &answered).await;
    });
}

#[test]
fn follower_undoes_them_after_their_writer_has_crashed() {
    simulate(5, 0, |cluster, nodes| async move {
        let answered = diverge(&cluster, &nodes, 2).await;
        cluster.crash(nodes[0]);
        assert_undone(&cluster, &nodes, &answered).await;
    });
}

#[test]
fn paused_primary_undoes_them() {
    simulate(3, 0, |cluster, nodes| async move {
        let answered = diverge(&cluster, &nodes, 1).await;
        cluster.pause(nodes[0]);
        cluster.join_sides();
        assert_undone(&cluster, &nodes, &answered).await;
    });
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_removed_member_undoes_them_and_keeps_its_unrouted_delete() {
    simulate(5, 0, |cluster, nodes| async move {
        call(&cluster, nodes[0], "SET session 1").await;
        let answered = diverge(&cluster, &nodes, 1).await;
        call(&cluster, nodes[0], "RUMOUR.ROUTE local; DEL session").await;
        sleep(160 * SECOND).await;
        assert_eq!(cluster.engine(nodes[1]).unwrap().configuration().unwrap().members().len(), 4);
        heal(&cluster).await;
        assert_undone(&cluster, &nodes, &answered).await;
        assert_everywhere(&cluster, "EXISTS session", ":0").await;
    });
}

#[test]
fn unanswered_flush_is_undone_also_at_a_worker() {
    simulate(3, 1, |cluster, nodes| async move {
        call(&cluster, nodes[0], "SET key 1; RPUSH list a; SELECT 2; SET key 2").await;
        cluster.cut(Cut::BothWays, &[nodes[0], nodes[3]], &nodes[1..3]);
        leave_unanswered(&cluster, nodes[0], "FLUSHALL").await;
        sleep(FAILOVER).await;
        let query = "EXISTS key list; SELECT 2; EXISTS key";
        call(&cluster, nodes[1], "SET successor 1").await;
        heal(&cluster).await;
        assert_everywhere(&cluster, query, ":2 +OK :1").await;
    });
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_answered_unrouted_writes_of_the_minority_survive() {
    simulate(5, 0, |cluster, nodes| async move {
        call(&cluster, nodes[0], "SADD set a; SET page:1 1; RUMOUR.SET tagged 1 TAGS 1 tag").await;
        cluster.cut(Cut::BothWays, &nodes[..2], &nodes[2..]);
        call(&cluster, nodes[0], "RUMOUR.ROUTE local; SET own 1; SET replaced 1").await;
        call(&cluster, nodes[1], "RUMOUR.ROUTE local; SET other 1; SADD set b").await;
        sleep(SECOND / 10).await;
        leave_unanswered(&cluster, nodes[0], "SET replaced 2; SADD set c").await;
        call(&cluster, nodes[0], "RUMOUR.INVALIDATE PREFIX page:").await;
        call(&cluster, nodes[1], "RUMOUR.INVALIDATE TAG tag").await;
        sleep(FAILOVER).await;
        call(&cluster, nodes[2], "SADD set d").await;

        heal(&cluster).await;
        assert_everywhere(&cluster, "EXISTS own other; EXISTS page:1 tagged", ":2 :0").await;
        assert_everywhere(&cluster, "GET replaced", "$1 1").await;
        assert_everywhere(&cluster, "SMISMEMBER set a b c d", "*4 :1 :1 :0 :1").await;
    });
}

#[test]
fn tagged_write_is_ordered_by_the_primary_and_undone_if_unanswered() {
    simulate(3, 0, |cluster, nodes| async move {
        // In either order, the unconditional write remains.
        for delay_ms in 0..10 {
            let tagged = format!("SELECT 1; RUMOUR.SET page:{delay_ms} old TAGS 1 tag");
            let conditional = format!("SELECT 1; SET page:{delay_ms} other NX");
            let delayed = async {
                sleep(Duration::from_millis(delay_ms)).await;
                call(&cluster, nodes[0], &conditional).await
            };
            join(call(&cluster, nodes[1], &tagged), delayed).await;
            sleep(SECOND / 5).await;
            assert_everywhere(&cluster, &format!("SELECT 1; GET page:{delay_ms}"), "+OK $3 old").await;
        }

        cluster.cut(Cut::BothWays, &nodes[..1], &nodes[1..]);
        leave_unanswered(&cluster, nodes[0], "SELECT 1; RUMOUR.SET page:0 new TAGS 1 other").await;
        assert_undone(&cluster, &nodes, &[]).await;
        assert_everywhere(&cluster, "SELECT 1; GET page:0; RUMOUR.TAGS page:0 tag", "+OK $3 old *1 :1").await;
    });
}

#[test]
fn library_is_undone_only_if_its_load_was_routed() {
    fn load(name: &str) -> String {
        format!("FUNCTION LOAD #!lua^name={name}\nredis.register_function('{name}',function()return(1)end)")
    }
    simulate(3, 0, |cluster, nodes| async move {
        cluster.cut(Cut::BothWays, &nodes[..1], &nodes[1..]);
        leave_unanswered(&cluster, nodes[0], &format!("MULTI; SET key 1; {}; EXEC", load("undone"))).await;
        assert!(read(&cluster, nodes[0], "FUNCTION LIST").await.contains("undone"));
        call(&cluster, nodes[0], &load("answered")).await;
        sleep(FAILOVER).await;

        heal(&cluster).await;
        for node in nodes {
            let libraries = read(&cluster, node, "FUNCTION LIST").await;
            assert!(libraries.contains("answered") && !libraries.contains("undone"), "{libraries}");
        }
    });
}

#[test]
fn data_stays_if_nobody_took_over() {
    simulate(3, 0, |cluster, nodes| async move {
        call(&cluster, nodes[0], "INCR count").await;
        cluster.crash(nodes[2]);
        cluster.cut(Cut::BothWays, &nodes[..1], &nodes[1..2]);
        leave_unanswered(&cluster, nodes[0], "INCR count").await;
        sleep(FAILOVER).await;
        heal(&cluster).await;
        assert_eq!(call(&cluster, nodes[1], "INCR count").await, ":3\r\n");
    });
}

#[test]
fn write_that_the_successor_has_stays() {
    simulate(3, 0, |cluster, nodes| async move {
        cluster.cut(Cut::OneWay, &nodes[1..], &nodes[..1]);
        leave_unanswered(&cluster, nodes[0], "INCR count").await;
        cluster.cut(Cut::BothWays, &nodes[..1], &nodes[1..]);
        leave_unanswered(&cluster, nodes[0], "INCRBY count 10").await;
        sleep(FAILOVER).await;
        assert_eq!(call(&cluster, nodes[1], "INCR count").await, ":2\r\n");
        heal(&cluster).await;
        assert_everywhere(&cluster, "GET count", "$1 2").await;
    });
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_repeated_failovers_keep_exactly_the_answered_writes_and_the_locks() {
    simulate(3, 0, |cluster, _| async move {
        let mut last_token = 0;
        for round in 1..=4 {
            let nodes = by_role(&cluster);
            call(&cluster, nodes[0], "INCR count; RPUSH list before").await;
            cluster.cut(Cut::BothWays, &nodes[..1], &nodes[1..]);
            leave_unanswered(&cluster, nodes[0], "INCRBY count 100; LPOP list").await;
            sleep(FAILOVER).await;
            call(&cluster, nodes[1], "INCR count; RPUSH list after").await;

            heal(&cluster).await;
            let count = 2 * round;
            assert_everywhere(&cluster, "GET count; LLEN list", &format!("$1 {count} :{count}")).await;
            let guard = cluster.cache(nodes[0]).unwrap().lock("lock").lease(5 * SECOND).await.unwrap();
            assert!(guard.fence() > last_token);
            last_token = guard.fence();
            guard.release().await.unwrap();
        }
    });
}

#[test]
fn unrouted_changes_survive_an_unanswered_delete_or_flush() {
    simulate(3, 0, |cluster, _| async move {
        for removal in ["DEL set count new", "FLUSHALL"] {
            let nodes = by_role(&cluster);
            call(&cluster, nodes[0], "DEL set count new; SADD set a b; INCR count").await;
            cluster.cut(Cut::BothWays, &nodes[..1], &nodes[1..]);
            call(&cluster, nodes[0], "RUMOUR.ROUTE local; SADD set c; SREM set a; INCR count; HSET new a 1")
                .await;
            leave_unanswered(&cluster, nodes[0], &format!("SREM set b; INCR count; {removal}")).await;
            sleep(FAILOVER).await;
            call(&cluster, nodes[1], "SADD set d").await;

            heal(&cluster).await;
            assert_everywhere(&cluster, "SMISMEMBER set a b c d", "*4 :0 :1 :1 :1").await;
            assert_everywhere(&cluster, "GET count; HLEN new", "$1 2 :1").await;
        }
    });
}

fn preset() -> Simulation {
    Simulation::new(1).configure(|_, node| {
        node.route(Route::All)
            .partition(Partition::Majority)
            .bootstrap_expect(NonZeroUsize::new(3).unwrap())
            .lease_limit(60 * SECOND)
    })
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_lock_stays_held_through_a_rollback() {
    output_of(preset().run(|cluster| async move {
        sleep(15 * SECOND).await;
        let nodes = by_role(&cluster);
        let lock_at = |node: usize| cluster.cache(node).unwrap().lock("lock").lease(60 * SECOND);
        let guard = lock_at(nodes[0]).wait(120 * SECOND).await.unwrap();
        let answered = diverge(&cluster, &nodes, 1).await;
        assert_undone(&cluster, &nodes, &answered).await;

        // The renewals now need the vote of the node that has rolled back.
        cluster.crash(nodes[2]);
        assert!(lock_at(nodes[1]).wait(70 * SECOND).await.is_err());
        assert!(guard.is_held());
        let token = guard.fence();
        guard.release().await.unwrap();
        let next = lock_at(nodes[1]).await.unwrap();
        assert!(next.fence() > token);
    }));
}

#[test]
fn survivor_does_not_roll_back_to_forgotten_members() {
    simulate(3, 0, |cluster, nodes| async move {
        cluster.cut(Cut::BothWays, &nodes[..1], &nodes[1..]);
        cluster.cut(Cut::BothWays, &nodes[1..2], &nodes[2..]);
        sleep(2 * HEALING).await;
        for node in &nodes[1..] {
            cluster.engine(nodes[0]).unwrap().forget(&node_name(*node).parse().unwrap()).unwrap();
        }
        sleep(HEALING).await;
        call(&cluster, nodes[0], "SET answered 1").await;

        // The forgotten members find each other, and begin the later reign.
        cluster.heal();
        cluster.cut(Cut::BothWays, &nodes[..1], &nodes[1..]);
        sleep(2 * HEALING).await;
        call(&cluster, nodes[1], "SET other 1").await;
        heal(&cluster).await;
        assert_eq!(read(&cluster, nodes[0], "GET answered").await, "$1 1");
    });
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_former_primary_rejoins_a_cluster_that_has_outgrown_one_primary() {
    let simulation = Simulation::new(1).nodes(5).replicas(NonZeroU16::new(3).unwrap());
    let simulation = simulation.configure(|node, builder| match node {
        0 => builder,
        _ => builder.route(Route::All).partition(Partition::Majority).replicas(Replicas::All),
    });
    output_of(simulation.run(|cluster| async move {
        sleep(10 * SECOND).await;
        cluster.leave(4).await.unwrap();
        sleep(5 * SECOND).await;

        // While a member is unreachable, the cluster keeps the three replicas of its founder.
        cluster.cut(Cut::BothWays, &[3], &[0, 1, 2, 4]);
        sleep(5 * SECOND).await;
        cluster.leave(0).await.unwrap();
        sleep(5 * SECOND).await;
        call(&cluster, 1, "SET first 1").await;

        cluster.heal();
        cluster.cut(Cut::BothWays, &[1], &[0, 2, 3, 4]);
        call(&cluster, 1, "RUMOUR.ROUTE local; SET unrouted 1").await;
        sleep(FAILOVER).await;
        call(&cluster, 2, "SET successor 1").await;
        for node in [4, 0] {
            cluster.start(node).await.unwrap();
        }
        sleep(HEALING).await;
        let grown = cluster.engine(2).unwrap().configuration().unwrap();
        assert!(grown.owners_per_slot() < grown.members().len());

        heal(&cluster).await;
        assert_everywhere(&cluster, "EXISTS unrouted successor", ":2").await;
    }));
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_failover_beside_an_unfilled_joiner_keeps_the_answered_writes() {
    simulate(3, 0, |cluster, nodes| async move {
        for key in 0..60 {
            call(&cluster, nodes[0], &format!("SETRANGE {key} 10000 end")).await;
        }
        cluster.crash(nodes[2]);
        let joiner = cluster.address(nodes[2]);
        let bandwidth = NonZeroU64::new(100_000);
        for source in &nodes[..2] {
            cluster.world().network().set_bandwidth(cluster.address(*source), joiner, bandwidth);
        }
        cluster.start(nodes[2]).await.unwrap();
        sleep(2 * SECOND).await;
        call(&cluster, nodes[0], "INCR count").await;
        assert!(!cluster.engine(nodes[2]).unwrap().is_serving());

        cluster.crash(nodes[0]);
        cluster.start(nodes[0]).await.unwrap();
        sleep(2 * FAILOVER).await;
        assert_eq!(call(&cluster, nodes[1], "INCR count").await, ":2\r\n");
        sleep(SECOND).await;
        assert_everywhere(&cluster, "DBSIZE; GET count", ":61 $1 2").await;
    });
}
