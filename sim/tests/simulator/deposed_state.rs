//! Tests that nothing of a replaced primary survives outside its keys, and that other features do not change that.

use std::num::NonZeroUsize;

use futures_util::future::{join, join_all};
use rumour::{EvictionPolicy, NamespaceSettings, NodeBuilder, Partition, Route};
use rumour_sim::Simulation;
use rumour_sim::cluster::{Cluster, Cut};
use tokio::time::{Instant, sleep, timeout};

use crate::deposed::{
    FAILOVER, HEALING, SECOND, assert_everywhere, by_role, call, heal, leave_unanswered, read, send,
};
use crate::output_of;

/// Runs a script under the preset, with further `settings`. The script also gets the nodes [by role](by_role).
pub(crate) fn simulate<F: Future<Output = ()> + 'static>(
    nodes: usize,
    settings: impl Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    script: impl FnOnce(Cluster, Vec<usize>) -> F + Send + 'static,
) {
    let simulation = Simulation::new(1).nodes(nodes).configure(move |node, builder| {
        let builder = builder.route(Route::All).partition(Partition::Majority);
        settings(node, builder.bootstrap_expect(NonZeroUsize::new(nodes).unwrap()))
    });
    output_of(simulation.run(move |cluster| async move {
        sleep(15 * SECOND).await;
        let nodes = by_role(&cluster);
        Box::pin(script(cluster, nodes)).await;
    }));
}

/// Leaves a flush unanswered at the primary, after `minority` was cut off with it.
pub(crate) async fn flush_in_minority(cluster: &Cluster, minority: &[usize], majority: &[usize]) {
    call(cluster, minority[0], "MSET a 1 b 2; SELECT 1; SET c 3").await;
    cluster.cut(Cut::BothWays, minority, majority);
    leave_unanswered(cluster, minority[0], "FLUSHALL").await;
}

pub(crate) async fn assert_flush_is_undone(cluster: &Cluster) {
    assert_everywhere(cluster, "EXISTS a b successor; SELECT 1; EXISTS c", ":3 +OK :1").await;
}

#[test]
fn node_that_starts_in_the_minority_does_not_bring_its_flush() {
    simulate(
        4,
        |_, builder| builder,
        |cluster, nodes| async move {
            cluster.leave(3).await.unwrap();
            sleep(5 * SECOND).await;
            flush_in_minority(&cluster, &[nodes[0], 3], &nodes[1..3]).await;
            cluster.start(3).await.unwrap();
            sleep(5 * SECOND).await;
            call(&cluster, nodes[1], "SET successor 1").await;

            heal(&cluster).await;
            assert_flush_is_undone(&cluster).await;
        },
    );
}

#[test]
fn receipt_of_an_undone_write_answers_nobody() {
    simulate(
        5,
        |_, builder| builder,
        |cluster, nodes| async move {
            cluster.cut(Cut::BothWays, &nodes[..2], &nodes[2..]);
            let in_minority = send(&cluster, nodes[1], "SET lock minority NX");
            let in_majority = async {
                // The follower has the write and its receipt, and never gets the reply.
                sleep(SECOND / 10).await;
                cluster.cut(Cut::BothWays, &nodes[..1], &nodes[1..2]);
                assert_eq!(call(&cluster, nodes[2], "SET lock majority NX").await, "+OK\r\n");
                let status = cluster.engine(nodes[2]).unwrap().status();
                let successor = status.routing.unwrap().primary.unwrap();
                let is_successor = |node: &&usize| *cluster.engine(**node).unwrap().node() == successor;
                cluster.crash(*nodes.iter().find(is_successor).unwrap());
                cluster.heal();
            };
            let (reply, ()) = join(in_minority, in_majority).await;

            assert_ne!(reply, "+OK\r\n");
            sleep(HEALING).await;
            assert_everywhere(&cluster, "GET lock", "$8 majority").await;
        },
    );
}

/// Writes enough pages to exceed every limit of these tests.
async fn write_pages(cluster: &Cluster, node: usize) {
    for page in 0..150 {
        call(cluster, node, &format!("SETRANGE page:{page} 8000 end")).await;
    }
    assert!(cluster.memory().iter().all(|memory| memory.evicted > 0));
}

#[test]
fn eviction_in_one_namespace_does_not_turn_rollbacks_off() {
    simulate(
        3,
        |_, builder| builder.namespace(NamespaceSettings::new("pages", "page:").max_memory(100_000)),
        |cluster, nodes| async move {
            write_pages(&cluster, nodes[0]).await;
            call(&cluster, nodes[0], "SET stock 1; RPUSH jobs a b").await;
            cluster.cut(Cut::BothWays, &nodes[..1], &nodes[1..]);
            let writes = ["DECR stock", "LPOP jobs", "SET created 1", "SET page:149 unanswered"];
            join_all(writes.map(|write| leave_unanswered(&cluster, nodes[0], write))).await;
            assert_eq!(read(&cluster, nodes[0], "GET stock; LLEN jobs; EXISTS created").await, "$1 0 :1 :1");
            sleep(FAILOVER).await;
            assert_eq!(call(&cluster, nodes[1], "DECR stock").await, ":0\r\n");

            heal(&cluster).await;
            assert_everywhere(&cluster, "GET stock; LLEN jobs; EXISTS created", "$1 0 :2 :0").await;
            for node in nodes {
                assert!(!read(&cluster, node, "GET page:149").await.contains("unanswered"));
            }
        },
    );
}

#[test]
fn rollback_to_a_node_that_evicts_resets_no_counter_that_another_owner_holds() {
    simulate(3, with_small_node(1), |cluster, nodes| async move {
        assert_eq!(nodes[0], 0);
        sleep(HEALING).await;
        call(&cluster, 0, "INCRBY count 5").await;
        sleep(SECOND).await;
        cluster.cut(Cut::BothWays, &[0], &[1, 2]);
        leave_unanswered(&cluster, 0, "INCRBY count 100").await;
        sleep(FAILOVER).await;
        evict(&cluster, 2, 1, "count").await;

        // The node that has evicted the counter is the source of the rollback.
        cluster.heal();
        cluster.cut(Cut::BothWays, &[0], &[2]);
        sleep(FAILOVER).await;
        heal(&cluster).await;
        assert_eq!(read(&cluster, 0, "INCR count").await, ":6");
    });
}

/// Gives one node so little memory that a few dozen pages evict its other keys.
fn with_small_node(small: usize) -> impl Fn(usize, NodeBuilder) -> NodeBuilder {
    move |node, builder| {
        builder
            .max_memory(if node == small { 400_000 } else { 50_000_000 })
            .eviction(EvictionPolicy::AllKeysLru)
    }
}

/// Writes pages at `writer`, without routing, until `node` has evicted `key`.
async fn evict(cluster: &Cluster, writer: usize, node: usize, key: &str) {
    for page in 0..150 {
        call(cluster, writer, &format!("RUMOUR.ROUTE local; SETRANGE page:{page} 8000 end")).await;
        sleep(SECOND / 100).await;
    }
    assert!(cluster.engine(node).unwrap().key_use(key.as_bytes()).is_none());
}

#[test]
fn rollback_to_a_node_that_has_evicted_a_set_keeps_no_part_of_it() {
    simulate(3, with_small_node(1), |cluster, nodes| async move {
        assert_eq!(nodes[0], 0);
        sleep(HEALING).await;
        call(&cluster, 0, "SADD set answered; RUMOUR.ROUTE local; SADD set unrouted").await;
        sleep(SECOND).await;
        cluster.cut(Cut::BothWays, &[0], &[1, 2]);
        leave_unanswered(&cluster, 0, "SADD set unanswered").await;
        sleep(FAILOVER).await;
        evict(&cluster, 2, 1, "set").await;

        // The node that has evicted the set is the source of the rollback.
        cluster.heal();
        cluster.cut(Cut::BothWays, &[0], &[2]);
        sleep(FAILOVER).await;
        let members = read(&cluster, 0, "SCARD set").await;
        assert!([":0", ":2"].contains(&members.as_str()), "{members}");
        heal(&cluster).await;
    });
}

#[test]
fn failover_in_a_full_cluster_is_quick() {
    simulate(
        3,
        |_, builder| builder.max_memory(600_000),
        |cluster, nodes| async move {
            write_pages(&cluster, nodes[0]).await;
            cluster.crash(nodes[0]);
            let began = Instant::now();
            call(&cluster, nodes[1], "SET successor 1").await;
            assert!(began.elapsed() <= 4 * SECOND, "{:?}", began.elapsed());
        },
    );
}

#[test]
fn no_read_in_the_minority_shows_an_unanswered_change() {
    const READS: [&str; 7] = [
        "EVAL_RO return(redis.call('GET','weight:a')) 0",
        "SORT_RO list BY nosort GET weight:*",
        "KEYS *",
        "SCAN 0",
        "DBSIZE",
        "RANDOMKEY",
        "MULTI; DBSIZE; EXEC",
    ];
    let cases =
        [("DEL weight:a", None), ("FLUSHALL", Some("GET weight:a")), ("FLUSHDB", Some("EXISTS list"))];
    for (change, keyed_read) in cases {
        simulate(
            5,
            |_, builder| builder,
            move |cluster, nodes| async move {
                let select = if change == "FLUSHDB" { "SELECT 1" } else { "SELECT 0" };
                call(&cluster, nodes[0], &format!("{select}; SET weight:a 1; RPUSH list a")).await;
                cluster.cut(Cut::BothWays, &nodes[..2], &nodes[2..]);
                leave_unanswered(&cluster, nodes[0], &format!("{select}; {change}")).await;

                let is_answered = async |node: usize, command: &str| {
                    let commands = format!("{select}; {command}");
                    timeout(SECOND / 2, send(&cluster, node, &commands)).await.is_ok()
                };
                let reads = Vec::from_iter(READS.into_iter().chain(keyed_read));
                let asked = Vec::from_iter(
                    nodes[..2].iter().flat_map(|node| reads.iter().map(|read| (*node, *read))),
                );
                let answers = join_all(asked.iter().map(|(node, read)| is_answered(*node, read))).await;
                let answered =
                    Vec::from_iter(asked.iter().zip(answers).filter(|(_, is_answered)| *is_answered));
                assert_eq!(answered, [], "after {change}");
            },
        );
    }
}

#[test]
fn node_without_a_majority_refuses_every_shared_change() {
    const CHANGES: [&str; 10] = [
        "SET key 1",
        "FLUSHALL",
        "PUBLISH channel message",
        "RUMOUR.INVALIDATE TAG tag",
        "FUNCTION LOAD #!lua^name=new\nredis.register_function('new',function()return(1)end)",
        "FUNCTION DELETE old",
        "FUNCTION FLUSH",
        "SCRIPT LOAD return(1)",
        "SCRIPT FLUSH",
        "CONFIG SET maxclients 100 notify-keyspace-events KEA",
    ];
    simulate(
        3,
        |_, builder| builder,
        |cluster, nodes| async move {
            let old = "FUNCTION LOAD #!lua^name=old\nredis.register_function('old',function()return(1)end)";
            call(&cluster, nodes[0], old).await;
            cluster.cut(Cut::BothWays, &nodes[..1], &nodes[1..]);
            sleep(FAILOVER).await;

            for change in CHANGES {
                let reply = send(&cluster, nodes[0], change).await;
                assert!(reply.starts_with("-TRYAGAIN"), "{change}: {reply:?}");
            }
            call(&cluster, nodes[0], "CONFIG SET maxclients 100; RUMOUR.ROUTE local; SCRIPT FLUSH").await;
        },
    );
}

#[test]
fn node_that_cannot_answer_a_read_changes_no_library() {
    const LOAD: &str = "FUNCTION LOAD #!lua^name=kept\nredis.register_function{function_name='kept',callback=function()return(1)end,flags={'no-writes'}}";
    for delay_ms in [2_200, 3_500, 6_000] {
        simulate(
            3,
            |_, builder| builder,
            move |cluster, nodes| async move {
                call(&cluster, nodes[0], LOAD).await;
                cluster.cut(Cut::BothWays, &nodes[2..], &nodes[..2]);
                sleep(SECOND / 1_000 * delay_ms).await;

                let changes = ["FUNCTION FLUSH", "MULTI; FUNCTION DELETE kept; EXEC"];
                let replies = join_all(changes.map(|change| send(&cluster, nodes[2], change))).await;
                assert!(replies.iter().all(|reply| reply.is_empty() || reply.contains('-')), "{replies:?}");

                heal(&cluster).await;
                assert_everywhere(&cluster, "FCALL_RO kept 0", ":1").await;
            },
        );
    }
}
