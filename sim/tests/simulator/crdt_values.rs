//! Three types of the `crdts` crate as values, through partitions, restarts, deletes and evictions.

use std::collections::BTreeSet;
use std::num::{NonZeroU16, NonZeroUsize};
use std::time::Duration;

use futures_util::future::join_all;
use rumour::crdts::{CmRDT, Map, Orswot, PNCounter};
use rumour::{Cache, Consistency, EvictionPolicy, NodeBuilder};
use rumour_sim::Simulation;
use rumour_sim::cluster::{Cluster, Cut};
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::determinism::WALL_BUDGET;
use crate::{is_long_form, output_of};

type Counter = PNCounter<u64>;
type Set = Orswot<usize, u64>;
type SetsByName = Map<usize, Set, u64>;

const COUNTER: &str = "{crdt}counter";
const SET: &str = "{crdt}set";
const MAP: &str = "{crdt}map";
const SECOND: Duration = Duration::from_secs(1);
/// The time until the founders have settled.
const FOUNDING: Duration = Duration::from_secs(5);
/// With three copies of each key, any two of these nodes include an owner.
const NODES: [usize; 4] = [0, 1, 2, 3];

/// Adds a number to the set and the map, and counts it. Returns the actor of the increment.
async fn add(cache: Cache, number: usize) -> u64 {
    let insert = |set: &mut Set, actor: u64| set.apply(set.add(number, set.read_ctx().derive_add_ctx(actor)));
    cache.crdt::<Set>(SET).update(insert).await.unwrap();

    let put = |map: &mut SetsByName, actor: u64| {
        let context = map.read_ctx().derive_add_ctx(actor);
        map.apply(map.update(number, context, |set, context| set.add(number, context)));
    };
    cache.crdt::<SetsByName>(MAP).update(put).await.unwrap();

    let count = |counter: &mut Counter, actor: u64| {
        counter.apply(counter.inc(actor));
        actor
    };
    cache.crdt::<Counter>(COUNTER).update(count).await.unwrap()
}

/// The acknowledged updates. They have added the numbers below `added`.
#[derive(Default)]
struct History {
    added: usize,
    actors: BTreeSet<u64>,
}

impl History {
    /// Runs three concurrent clients at each of the nodes, and leaves time for replication.
    async fn add_at(&mut self, cluster: &Cluster, nodes: &[usize]) {
        let clients = nodes.repeat(3).into_iter().zip(self.added..);
        let actors = join_all(clients.map(|(node, number)| add(cluster.cache(node).unwrap(), number))).await;
        self.added += actors.len();
        self.actors.extend(actors);
        sleep(SECOND).await;
    }

    async fn check(&self, cluster: &Cluster) {
        let expected = BTreeSet::from_iter(0..self.added);
        for node in cluster.running() {
            let cache = cluster.cache(node).unwrap();
            let counter = cache.crdt::<Counter>(COUNTER).get().await.unwrap().unwrap();
            assert_eq!(counter.read().to_string(), self.added.to_string(), "node {node}");
            let set = cache.crdt::<Set>(SET).get().await.unwrap().unwrap();
            assert_eq!(BTreeSet::from_iter(set.read().val), expected, "node {node}");
            let map = cache.crdt::<SetsByName>(MAP).get().await.unwrap().unwrap();
            let nested = map.values().flat_map(|set| set.val.read().val);
            assert_eq!(BTreeSet::from_iter(nested), expected, "node {node}");
        }
    }
}

/// Makes every node a founder, which saves the time for an admission and a move of slots.
fn founder(node: NodeBuilder) -> NodeBuilder {
    node.bootstrap_expect(NonZeroUsize::new(NODES.len()).unwrap())
}

fn simulation() -> Simulation {
    let copies = NonZeroU16::new(3).unwrap();
    Simulation::new(1)
        .nodes(NODES.len())
        .replicas(copies)
        .wall_budget(WALL_BUDGET)
        .configure(|_, node| founder(node))
}

/// Runs the script with one seed, or with three in the long form.
fn check_seeds<F, Fut>(simulation: Simulation, script: F)
where
    F: FnOnce(Cluster) -> Fut + Clone + Send + 'static,
    Fut: Future<Output = ()> + 'static,
{
    if is_long_form() {
        simulation.test(script);
    } else {
        output_of(simulation.run(script));
    }
}

async fn partition(cluster: &Cluster) {
    cluster.cut(Cut::BothWays, &[0, 1], &[2, 3]);
    sleep(15 * SECOND).await;
}

async fn heal(cluster: &Cluster) {
    cluster.heal();
    sleep(20 * SECOND).await;
}

#[test]
fn three_types_converge_through_a_partition_and_a_restart() {
    check_seeds(simulation(), async |cluster| {
        sleep(FOUNDING).await;
        let mut history = History::default();
        for _ in 0..3 {
            history.add_at(&cluster, &NODES).await;
        }
        history.check(&cluster).await;
        assert_eq!(history.actors.len(), NODES.len());

        partition(&cluster).await;
        history.add_at(&cluster, &NODES).await;
        heal(&cluster).await;
        history.check(&cluster).await;

        cluster.crash(1);
        cluster.start(1).await.unwrap();
        sleep(15 * SECOND).await;
        history.add_at(&cluster, &NODES).await;
        history.add_at(&cluster, &[0]).await;
        history.check(&cluster).await;
        assert_eq!(history.actors.len(), NODES.len() + 1);
        assert_eq!(cluster.cache(0).unwrap().values(COUNTER).get().await.unwrap().len(), 1);
    });
}

#[test]
fn node_that_owns_nothing_keeps_its_actor_beside_near_copies() {
    let simulation = simulation()
        .configure(|number, node| if number == 3 { node.own_nothing().near_memory(1 << 20) } else { node });
    check_seeds(simulation, async |cluster| {
        sleep(FOUNDING).await;
        let mut history = History::default();
        for _ in 0..3 {
            history.add_at(&cluster, &NODES).await;
            history.check(&cluster).await;
        }
        assert_eq!(history.actors.len(), NODES.len());
    });
}

/// The other side's later updates keep the old state, which must not hide the updates that follow the delete.
#[test]
fn updates_after_a_delete_survive_a_merge_with_the_old_state() {
    check_seeds(simulation(), async |cluster| {
        sleep(FOUNDING).await;
        let mut history = History::default();
        history.add_at(&cluster, &NODES).await;
        partition(&cluster).await;
        for key in [COUNTER, SET, MAP] {
            assert_eq!(cluster.cache(0).unwrap().delete(key).await, Ok(true));
        }
        sleep(SECOND).await;
        history.add_at(&cluster, &NODES).await;
        heal(&cluster).await;
        history.check(&cluster).await;
    });
}

#[test]
fn evicted_keys_start_again_with_new_actors() {
    let full = simulation()
        .configure(|_, node| founder(node).max_memory(100_000).eviction(EvictionPolicy::AllKeysLru));
    check_seeds(full, async |cluster| {
        sleep(FOUNDING).await;
        let mut before = History::default();
        before.add_at(&cluster, &NODES).await;
        sleep(10 * SECOND).await;
        let cache = cluster.cache(0).unwrap();
        for number in 0..200 {
            cache.set(format!("filler-{number}"), vec![b'v'; 4_000]).await.unwrap();
            sleep(SECOND / 10).await;
        }
        for key in [COUNTER, SET, MAP] {
            assert!(cache.values(key).get().await.unwrap().is_empty(), "{key} was not evicted");
        }

        sleep(10 * SECOND).await;
        let mut after = History::default();
        after.add_at(&cluster, &NODES).await;
        after.check(&cluster).await;
        assert!(before.actors.is_disjoint(&after.actors));
    });
}

/// If two updates had the same dot, a merge of their sets would drop both numbers.
#[test]
fn update_after_a_cancelled_one_survives() {
    check_seeds(simulation(), async |cluster| {
        sleep(FOUNDING).await;
        let mut history = History::default();
        history.add_at(&cluster, &NODES).await;
        for node in NODES {
            let cache = cluster.cache(node).unwrap().with(Consistency::All);
            let handle = cache.crdt::<Set>(SET);
            let changed = Notify::new();
            // The set has this number already, so the expected state does not depend on the outcome.
            let insert = |set: &mut Set, actor: u64| {
                set.apply(set.add(node, set.read_ctx().derive_add_ctx(actor)));
                changed.notify_one();
            };
            tokio::select! {
                biased;
                () = changed.notified() => {}
                result = handle.update(insert) => panic!("the update was not cancelled: {result:?}"),
            }
            history.add_at(&cluster, &[node]).await;
        }
        history.check(&cluster).await;
    });
}

#[test]
fn cancelled_updates_add_no_actors() {
    check_seeds(simulation(), async |cluster| {
        sleep(FOUNDING).await;
        for node in NODES {
            let cache = cluster.cache(node).unwrap().with(Consistency::All);
            let handle = cache.crdt::<Counter>(COUNTER);
            let changed = Notify::new();
            let mut actors = BTreeSet::new();
            for _ in 0..5 {
                let count = |counter: &mut Counter, actor: u64| {
                    counter.apply(counter.inc(actor));
                    actors.insert(actor);
                    changed.notify_one();
                };
                tokio::select! {
                    biased;
                    () = changed.notified() => {}
                    result = handle.update(count) => panic!("the update was not cancelled: {result:?}"),
                }
            }
            assert_eq!(actors.len(), 1, "node {node}");
        }
    });
}
