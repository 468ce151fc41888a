//! Tests that every owner evicts cached values before locks and queues.

use std::num::{NonZeroU16, NonZeroUsize};
use std::time::Duration;

use bytes::Bytes;
use rumour::internals::LocalServer;
use rumour::{EvictionPolicy, NodeBuilder, Route};
use rumour_sim::Simulation;
use rumour_sim::cluster::{Cluster, Cut};
use tokio::time::sleep;

use crate::determinism::WALL_BUDGET;
use crate::{first_or_all, output_of};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);
pub(crate) const LIMIT: u64 = 1_000_000;
const VALUE: Bytes = Bytes::from_static(&[b'v'; 4_000]);
/// The Redis requests that make each kind of state under the key `@`.
const KINDS: [&str; 14] = [
    "SET @ token NX EX 3600",
    "SET @ token NX GET PX 3600000",
    "SETNX @ token\r\nEXPIRE @ 3600",
    "MSETNX @ token\r\nEXPIRE @ 3600",
    "MSETEX 1 @ token NX EX 3600",
    "MULTI\r\nSETNX @ token\r\nEXPIRE @ 3600\r\nEXEC",
    "EVAL \"return redis.call('set', KEYS[1], 'token', 'nx', 'ex', 3600)\" 1 @",
    "SET @ token NX EX 60\r\nPEXPIRE @ 3600000",
    "SET @ token NX EX 60\r\nSET @ token XX EX 3600",
    "SET @ token NX EX 60\r\nSET @ token IFEQ token EX 3600",
    "SET @ 0 NX EX 3600\r\nINCR @",
    "SET @ token NX EX 3600\r\nAPPEND @ more",
    "RPUSH @ job\r\nRPUSH @ job",
    "XADD @ * job 1",
];

pub(crate) async fn exchange(cluster: &Cluster, node: usize, requests: &str) -> String {
    let mut client = LocalServer::new(cluster.engine(node).unwrap()).connect();
    String::from_utf8(client.exchange(requests.as_bytes()).await.to_vec()).unwrap()
}

/// Returns `servers` nodes with three owners for each key, and one worker after them.
pub(crate) fn simulation(
    servers: usize,
    change: impl Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
) -> Simulation {
    let simulation = Simulation::new(1).nodes(servers + 1).replicas(NonZeroU16::new(3).unwrap());
    simulation.wall_budget(WALL_BUDGET).configure(move |node, builder| {
        let builder = builder.bootstrap_expect(NonZeroUsize::new(servers).unwrap());
        change(node, if node < servers { builder.max_memory(LIMIT) } else { builder.own_nothing() })
    })
}

/// Writes new values of about a tenth of [`LIMIT`] for each of the `servers`.
pub(crate) async fn write_values(cluster: &Cluster, servers: usize, round: usize) {
    let cache = cluster.cache(0).unwrap();
    for number in 0..servers * 8 {
        cache.set(format!("value:{round}:{number}"), VALUE).await.unwrap();
    }
}

async fn flood(cluster: &Cluster, servers: usize, first_round: usize) {
    for round in first_round..first_round + 30 {
        write_values(cluster, servers, round).await;
        sleep(SECOND / 10).await;
    }
    sleep(3 * SECOND).await;
}

/// Makes every kind of state at each of the `nodes`, and returns the keys.
async fn make_state(cluster: &Cluster, nodes: impl Iterator<Item = usize>) -> Vec<String> {
    let mut keys = Vec::new();
    for node in nodes {
        for (kind, requests) in KINDS.iter().enumerate().cycle().take(2 * KINDS.len()) {
            let key = format!("state:{kind}:at{node}:{}", keys.len());
            let replies = exchange(cluster, node, &(requests.replace('@', &key) + "\r\n")).await;
            assert!(!replies.lines().any(|reply| reply.starts_with('-')), "{requests}: {replies}");
            keys.push(key);
        }
        let cache = cluster.cache(node).unwrap();
        let [plain, tagged] = ["plain", "tagged"].map(|kind| format!("state:{kind}:at{node}"));
        assert!(cache.set(plain.clone(), "token").ttl(HOUR).if_absent().await.unwrap());
        assert!(cache.set(tagged.clone(), "token").ttl(HOUR).tags(["tag"]).if_absent().await.unwrap());
        keys.extend([plain, tagged]);
    }
    sleep(SECOND).await;
    keys
}

/// Asserts that each of the first `servers` nodes has evicted, and has those of the keys that it owns in memory.
#[track_caller]
pub(crate) fn assert_all_owners_have(cluster: &Cluster, servers: usize, keys: &[String]) {
    for node in 0..servers {
        let engine = cluster.engine(node).unwrap();
        let owned = keys.iter().filter(|key| engine.holds(key.as_bytes()));
        let lost = Vec::from_iter(owned.filter(|key| engine.key_use(key.as_bytes()).is_none()));
        assert!(lost.is_empty(), "node {node} lacks {} keys: {lost:?}", lost.len());
        assert!(engine.memory().evicted > 0, "node {node} has evicted nothing");
    }
}

fn assert_state_survives_flood(policy: EvictionPolicy, route: Route) {
    const SERVERS: usize = 4;
    let simulation = simulation(SERVERS, move |node, builder| {
        if node < SERVERS { builder.eviction(policy) } else { builder }.route(route)
    });
    output_of(simulation.run(|cluster| async move {
        sleep(5 * SECOND).await;
        let keys = make_state(&cluster, 0..=SERVERS).await;
        flood(&cluster, SERVERS, 0).await;
        assert_all_owners_have(&cluster, SERVERS, &keys);
        let requests = format!("SET {} other NX EX 3600\r\n", keys[0]);
        for node in 0..=SERVERS {
            assert_eq!(exchange(&cluster, node, &requests).await, "$-1\r\n", "node {node}");
        }
    }));
}

#[test]
fn locks_and_queues_survive_a_flood_under_lfu() {
    assert_state_survives_flood(EvictionPolicy::AllKeysLfu, Route::default());
}

#[test]
fn locks_and_queues_that_a_primary_has_written_survive_a_flood_under_lru() {
    assert_state_survives_flood(EvictionPolicy::AllKeysLru, Route::All);
}

#[test]
fn restarted_owner_with_less_memory_gets_and_keeps_all_state() {
    const SERVERS: usize = 3;
    for policy in first_or_all([EvictionPolicy::AllKeysLfu, EvictionPolicy::AllKeysLru]) {
        let simulation = simulation(SERVERS, move |node, builder| match node {
            0 | 1 => builder.max_memory(4 * LIMIT).eviction(policy),
            2 => builder.eviction(policy),
            _ => builder,
        });
        output_of(simulation.run(|cluster| async move {
            sleep(5 * SECOND).await;
            let keys = make_state(&cluster, 0..SERVERS).await;
            flood(&cluster, SERVERS, 0).await;
            flood(&cluster, SERVERS, 100).await;

            cluster.crash(2);
            cluster.start(2).await.unwrap();
            flood(&cluster, SERVERS, 300).await;
            assert!(cluster.wait_until_serving(2).await);
            sleep(5 * SECOND).await;
            assert_all_owners_have(&cluster, SERVERS, &keys);
        }));
    }
}

#[test]
fn full_node_takes_the_state_in_the_slots_that_it_gains() {
    const SERVERS: usize = 4;
    output_of(simulation(SERVERS, |_, builder| builder).run(|cluster| async move {
        sleep(5 * SECOND).await;
        let keys = make_state(&cluster, 0..2).await;
        flood(&cluster, SERVERS, 0).await;
        cluster.leave(SERVERS - 1).await.unwrap();
        sleep(10 * SECOND).await;
        flood(&cluster, SERVERS - 1, 100).await;
        assert_all_owners_have(&cluster, SERVERS - 1, &keys);
    }));
}

#[test]
fn full_owner_takes_the_state_that_was_written_while_it_was_cut_off() {
    const SERVERS: usize = 3;
    output_of(simulation(SERVERS, |_, builder| builder).run(|cluster| async move {
        sleep(5 * SECOND).await;
        flood(&cluster, SERVERS, 0).await;
        cluster.cut(Cut::BothWays, &[2], &[0, 1, SERVERS]);
        sleep(15 * SECOND).await;
        let keys = make_state(&cluster, 0..2).await;
        flood(&cluster, SERVERS, 100).await;
        cluster.heal();
        sleep(20 * SECOND).await;
        flood(&cluster, SERVERS, 200).await;
        assert_all_owners_have(&cluster, SERVERS, &keys);
    }));
}
