//! Concurrent read-modify-writes of one typed value, in a healthy cluster and under faults.

use std::cell::Cell;
use std::future::pending;
use std::num::NonZeroU16;
use std::time::Duration;

use futures_util::future::{join, join_all};
use rumour::cache::{Computed, Op};
use rumour::{CacheError, EvictionPolicy, Partition, Route, TypedCache};
use rumour_sim::Simulation;
use rumour_sim::cluster::{Cluster, Cut};
use rumour_sim::net::LinkFaults;
use tokio::time::{Instant, sleep, timeout};

use crate::{first_or_all, output_of};

const SECOND: Duration = Duration::from_secs(1);
const CALLERS_PER_NODE: usize = 4;
const UPDATES_PER_CALLER: usize = 5;

fn simulation(nodes: usize, copies: u16, route: Route) -> Simulation {
    let copies = NonZeroU16::new(copies).unwrap();
    Simulation::new(1).nodes(nodes).replicas(copies).configure(move |_, node| node.route(route))
}

/// Returns a handle at each node, once the key has a primary and the value zero.
async fn handles(cluster: &Cluster) -> Vec<TypedCache<usize>> {
    // The members are admitted and the slots settle in this time.
    sleep(20 * SECOND).await;
    let handles =
        Vec::from_iter((0..cluster.len()).map(|node| cluster.cache(node).unwrap().typed::<usize>("count:")));
    for handle in &handles {
        handle.update("key", None, |_| 0).await.unwrap();
    }
    sleep(SECOND).await;
    handles
}

/// Returns the values that one caller has stored, and counts the calls of its closure.
async fn increment(handle: &TypedCache<usize>, attempts: &Cell<usize>) -> Vec<usize> {
    let mut stored = Vec::new();
    for _ in 0..UPDATES_PER_CALLER {
        let add_one = |count: Option<usize>| {
            attempts.set(attempts.get() + 1);
            count.unwrap() + 1
        };
        stored.push(handle.update("key", 600 * SECOND, add_one).await.unwrap());
    }
    stored
}

#[test]
fn concurrent_updates_at_all_nodes_lose_none_and_take_turns() {
    for (nodes, copies, route) in first_or_all([
        (5, 2, Route::Local),
        (3, 3, Route::Local),
        (3, 1, Route::Decisions),
        (4, 2, Route::All),
    ]) {
        output_of(simulation(nodes, copies, route).run(move |cluster| async move {
            let handles = handles(&cluster).await;
            let attempts = Cell::new(0);
            let callers = handles.iter().cycle().take(nodes * CALLERS_PER_NODE);
            let updates = join_all(callers.map(|handle| increment(handle, &attempts)));
            let by_caller = timeout(30 * SECOND, updates).await.unwrap();

            let total = nodes * CALLERS_PER_NODE * UPDATES_PER_CALLER;
            let mut stored = by_caller.concat();
            stored.sort_unstable();
            assert_eq!(stored, Vec::from_iter(1..=total), "{nodes} nodes, route {route}");
            assert!(attempts.get() <= total + nodes, "{} attempts for {total} updates", attempts.get());
            assert!(by_caller.iter().all(|stored| stored[0] <= total / 2), "a caller starved: {by_caller:?}");

            sleep(SECOND).await;
            for handle in &handles {
                assert_eq!(handle.get("key").await, Ok(Some(total)));
            }
        }));
    }
}

#[test]
fn caller_that_outlasts_its_turn_overwrites_nothing_and_succeeds_next_time() {
    output_of(simulation(3, 2, Route::Local).run(|cluster| async move {
        let handles = handles(&cluster).await;
        let attempts = Cell::new(0);
        let is_done = Cell::new(false);
        let slow = async {
            let add_one = |count: Option<usize>| {
                attempts.set(attempts.get() + 1);
                async move {
                    sleep(2 * SECOND).await;
                    Op::Put(count.unwrap() + 1)
                }
            };
            handles[1].compute("key", add_one).await.unwrap();
            is_done.set(true);
        };
        let fast = async {
            let mut updates = 0;
            while !is_done.get() {
                handles[0].update("key", None, |count| count.unwrap() + 1).await.unwrap();
                updates += 1;
                sleep(SECOND / 10).await;
            }
            updates
        };
        let ((), updates) = join(slow, fast).await;
        let last = handles[2].compute("key", async |_| Op::Keep).await;
        assert_eq!(last, Ok(Computed::Unchanged(Some(updates + 1))));
        assert_eq!(attempts.get(), 2);
    }));
}

#[test]
fn cancelled_caller_releases_its_turn() {
    output_of(simulation(3, 2, Route::Local).run(|cluster| async move {
        let handles = handles(&cluster).await;
        for (node, handle) in handles.iter().enumerate() {
            let began = Instant::now();
            timeout(SECOND / 5, handle.compute("key", |_| pending())).await.unwrap_err();
            let next = &handles[(node + 1) % handles.len()];
            assert_eq!(next.update("key", None, |count| count.unwrap() + 1).await, Ok(node + 1));
            assert!(began.elapsed() < SECOND, "the turn had to expire");
        }
    }));
}

#[test]
fn queued_callers_without_a_primary_fail_together() {
    let strict = Simulation::new(1)
        .nodes(3)
        .configure(|_, node| node.route(Route::All).partition(Partition::Majority));
    output_of(strict.run(|cluster| async move {
        let handles = handles(&cluster).await;
        cluster.cut(Cut::BothWays, &[0], &[1, 2]);
        sleep(15 * SECOND).await;
        let callers = join_all((0..CALLERS_PER_NODE).map(|_| handles[0].update("key", None, |_| 7)));
        for result in timeout(12 * SECOND, callers).await.unwrap() {
            assert_eq!(result, Err(CacheError::NoPrimary));
        }

        cluster.heal();
        sleep(20 * SECOND).await;
        assert_eq!(handles[0].update("key", None, |count| count.unwrap() + 1).await, Ok(1));
    }));
}

/// The node that crashes is the primary in one of the runs.
#[test]
fn crash_between_read_and_write_loses_and_repeats_no_update() {
    for victim in 0..3 {
        output_of(simulation(3, 3, Route::Local).run(move |cluster| async move {
            let handles = handles(&cluster).await;
            let survivor = &handles[(victim + 1) % 3];
            handles[victim].update("key", None, |_| 10).await.unwrap();
            let add_one = |count: Option<usize>| {
                cluster.crash(victim);
                count.unwrap() + 1
            };
            let result = survivor.update("key", None, add_one).await;
            assert!(matches!(result, Ok(11) | Err(CacheError::Unconfirmed { .. })), "{result:?}");

            sleep(10 * SECOND).await;
            let next = survivor.update("key", None, |count| count.unwrap() + 1).await;
            assert_eq!(next, Ok(result.unwrap_or(10) + 1));
        }));
    }
}

/// The node that evicts is the primary in one of the runs.
#[test]
fn update_continues_from_a_value_that_one_owner_has_evicted() {
    for small in 0..2 {
        let uneven = Simulation::new(1).nodes(2).configure(move |index, node| {
            let bytes = if index == small { 100_000 } else { 10_000_000 };
            node.max_memory(bytes).eviction(EvictionPolicy::AllKeysLru)
        });
        output_of(uneven.run(move |cluster| async move {
            let handles = handles(&cluster).await;
            sleep(10 * SECOND).await;
            let cache = cluster.cache(small).unwrap();
            for number in 0..200 {
                cache.set(format!("filler-{number}"), vec![b'v'; 4_000]).await.unwrap();
                sleep(SECOND / 10).await;
            }
            assert_eq!(cache.engine().get(b"count:key"), None, "the key was not evicted");
            assert_eq!(handles[small].update("key", None, |count| count.unwrap() + 1).await, Ok(1));
        }));
    }
}

/// Node 1 sets the value to 100 while node 0, the primary, increments it from zero.
#[test]
fn update_replaces_a_concurrent_set_unless_the_set_is_routed() {
    for (is_routed, expected) in [(false, 1), (true, 101)] {
        output_of(Simulation::new(1).nodes(2).configure(|_, node| node.route(Route::All)).run(
            move |cluster| async move {
                let handles = handles(&cluster).await;
                let cache = cluster.cache(1).unwrap();
                let cache = if is_routed { cache.routed() } else { cache };
                let setter = &cache.typed::<usize>("count:");
                cluster.slow_down(1, 0, Some(LinkFaults { latency_ms: 200, ..LinkFaults::NONE }));

                let add_one = |count: Option<usize>| async move {
                    if count == Some(0) {
                        setter.set("key", &100).unwrap().await.unwrap();
                        // The pause gives the update the later timestamp.
                        sleep(SECOND / 20).await;
                    }
                    Op::Put(count.unwrap() + 1)
                };
                assert_eq!(handles[0].compute("key", add_one).await, Ok(Computed::Stored(expected)));

                sleep(2 * SECOND).await;
                for handle in &handles {
                    assert_eq!(handle.get("key").await, Ok(Some(expected)));
                }
            },
        ));
    }
}

#[test]
fn closures_that_update_each_other_s_key_time_out_and_name_it() {
    output_of(simulation(1, 1, Route::Local).run(|cluster| async move {
        let counts = &handles(&cluster).await[0];
        let errors = &Cell::new(Vec::new());
        let update_within = async |outer: &str, inner: &'static str| {
            let decide = async |_: Option<usize>| {
                sleep(SECOND).await;
                let error = counts.update(inner, None, |_| 1).await.err();
                errors.set([errors.take(), Vec::from_iter(error)].concat());
                Op::Keep
            };
            counts.compute(outer, decide).await.unwrap();
        };

        timeout(60 * SECOND, join(update_within("a", "b"), update_within("b", "a"))).await.unwrap();

        let message = errors.take()[0].to_string();
        assert!(message.contains("\"count:a\"") || message.contains("\"count:b\""), "{message}");
        assert_eq!(counts.update("a", None, |_| 2).await, Ok(2));
    }));
}

#[test]
fn long_queue_of_slow_updates_does_not_time_out() {
    output_of(simulation(1, 1, Route::Local).run(|cluster| async move {
        let counts = &handles(&cluster).await[0];
        let slowly = async |count: Option<usize>| {
            sleep(20 * SECOND).await;
            Op::Put(count.unwrap() + 1)
        };
        let results = join_all((0..4).map(|_| counts.compute("key", slowly))).await;
        assert_eq!(results, Vec::from_iter((1..=4).map(|count| Ok(Computed::Stored(count)))));
    }));
}
