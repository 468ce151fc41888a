//! Tests that a worker's answered writes depend on neither the worker nor its links.

use std::num::{NonZeroU16, NonZeroUsize};
use std::ops::Range;
use std::time::Duration;

use futures_util::future::join;
use rumour::internals::{Access, LocalServer};
use rumour::source::{MemoryStore, Source};
use rumour::{Cache, Consistency, NamespaceSettings, NodeBuilder, Partition, Route, Tuning};
use rumour_sim::Simulation;
use rumour_sim::cluster::{Cluster, Cut};
use rumour_sim::net::LinkFaults;
use tokio::time::{Instant, sleep};

use crate::determinism::WALL_BUDGET;
use crate::{first_or_all, output_of};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);
const SERVERS: [usize; 3] = [0, 1, 2];
const WORKER: usize = 3;

/// Returns three servers and two workers, all with loading on.
fn simulation(change: impl Fn(NodeBuilder) -> NodeBuilder + Send + Sync + 'static) -> Simulation {
    Simulation::new(1).nodes(WORKER + 2).wall_budget(WALL_BUDGET).configure(move |node, builder| {
        let builder = change(builder).bootstrap_expect(NonZeroUsize::new(WORKER).unwrap()).load_by_default();
        if node < WORKER { builder } else { builder.own_nothing() }
    })
}

/// Keeps periodic sync from delivering what replication has missed.
fn without_sync(simulation: Simulation) -> Simulation {
    simulation.tuning(Tuning { sync_interval: HOUR, ..Tuning::default() })
}

fn with_source(builder: NodeBuilder) -> NodeBuilder {
    let source = Source::new(MemoryStore::new()).write_behind(SECOND);
    builder.namespace(NamespaceSettings::new("rows", "row:")).source("rows", source)
}

async fn exchange(cluster: &Cluster, node: usize, requests: &str) -> String {
    let mut client = LocalServer::new(cluster.engine(node).unwrap()).connect();
    String::from_utf8(client.exchange(requests.as_bytes()).await.to_vec()).unwrap()
}

/// Cuts the worker off from all servers but the first, and waits until it has noticed that.
async fn leave_one_link(cluster: &Cluster) {
    cluster.cut(Cut::BothWays, &[WORKER], &SERVERS[1..]);
    sleep(15 * SECOND).await;
}

/// Returns how many of the numbered keys with this prefix a server has in its own store.
fn count_stored(cluster: &Cluster, server: usize, prefix: &str, keys: Range<usize>) -> usize {
    let engine = cluster.engine(server).unwrap();
    keys.filter(|key| engine.get(format!("{prefix}{key}").as_bytes()).is_some()).count()
}

#[test]
fn answered_writes_survive_the_stop_of_the_only_reachable_server() {
    const KEYS: Range<usize> = 0..200;
    let stored = output_of(without_sync(simulation(|builder| builder)).run(|cluster| async move {
        sleep(5 * SECOND).await;
        let server = cluster.cache(0).unwrap().with(Consistency::All);
        server.set_many(KEYS.map(|key| (format!("old:{key}"), "value"))).await.unwrap();
        leave_one_link(&cluster).await;

        let worker = cluster.cache(WORKER).unwrap();
        for key in KEYS {
            let requests = format!("SET new:{key} value\r\nDEL old:{key}\r\n");
            assert_eq!(exchange(&cluster, WORKER, &requests).await, "+OK\r\n:1\r\n");
            worker.set(format!("rust:{key}"), "value").await.unwrap();
        }
        cluster.stop(0).await.unwrap();
        [1, 2].map(|server| {
            ["new:", "rust:", "old:"].map(|prefix| count_stored(&cluster, server, prefix, KEYS))
        })
    }));
    assert_eq!(stored, [[200, 200, 0]; 2]);
}

/// Only the worker may have a key's source, so it executes these writes itself.
#[test]
fn owner_passes_on_the_writes_that_a_worker_has_executed() {
    const KEYS: Range<usize> = 0..20;
    let stored = output_of(without_sync(simulation(with_source)).run(|cluster| async move {
        sleep(5 * SECOND).await;
        leave_one_link(&cluster).await;
        for key in KEYS {
            cluster.cache(WORKER).unwrap().set(format!("row:{key}"), "value").await.unwrap();
        }
        cluster.crash(WORKER);
        sleep(SECOND / 10).await;
        cluster.crash(0);
        [1, 2].map(|server| count_stored(&cluster, server, "row:", KEYS))
    }));
    assert_eq!(stored, [20; 2]);
}

/// With two copies, the servers that the worker reaches own every key between them, but neither owns all.
#[test]
fn write_of_keys_without_a_common_owner_reaches_all_owners() {
    const KEYS: Range<usize> = 0..60;
    let two_copies = without_sync(simulation(|builder| builder)).replicas(NonZeroU16::new(2).unwrap());
    let copies = output_of(two_copies.run(|cluster| async move {
        sleep(5 * SECOND).await;
        cluster.cut(Cut::BothWays, &[WORKER], &[2]);
        sleep(15 * SECOND).await;
        let pairs = String::from_iter(KEYS.map(|key| format!(" key:{key} value")));
        assert_eq!(exchange(&cluster, WORKER, &format!("MSET{pairs}\r\n")).await, "+OK\r\n");
        cluster.crash(WORKER);
        sleep(SECOND / 10).await;
        SERVERS.into_iter().map(|server| count_stored(&cluster, server, "key:", KEYS)).sum::<usize>()
    }));
    assert_eq!(copies, 2 * KEYS.len());
}

#[test]
fn worker_replicates_no_write_that_one_owner_can_execute() {
    let cascading = simulation(|builder| {
        builder.namespace(NamespaceSettings::new("users", "user:").load_within(SECOND).cascade())
    });
    output_of(cascading.run(|cluster| async move {
        sleep(5 * SECOND).await;
        let worker = cluster.cache(WORKER).unwrap();
        let assert_forwarded =
            |what: &str| assert_eq!(worker.engine().status().replication.sent, 0, "{what}");
        for key in ["key", "user:1"] {
            for requests in [
                format!("SET {key} 1\r\nINCR {key}\r\nEXPIRE {key} 100\r\nDEL {key}\r\n"),
                format!("MSET {key} 1 other 2\r\nDEL {key} other\r\n"),
                format!("MULTI\r\nSET {key} 1\r\nEXEC\r\n"),
                format!("MULTI\r\nGET {key}\r\nINCR {key}\r\nEXEC\r\n"),
                format!("RUMOUR.SET {key} 1 TAGS 1 tag\r\n"),
                format!("HELLO 3\r\nCLIENT TRACKING ON NOLOOP\r\nSET {key} 1\r\n"),
            ] {
                let replies = exchange(&cluster, WORKER, &requests).await;
                assert!(!replies.lines().any(|line| line.starts_with('-')), "{requests}: {replies}");
                assert_forwarded(&requests);
            }
            worker.set(key, "1").tags(["tag"]).await.unwrap();
            worker.set_many([(key, "2"), ("other", "3")]).await.unwrap();
            assert_eq!(worker.counter(key).add(1).await, Ok(3));
            assert_eq!(worker.delete_many([key, "other"]).await, Ok(2));
            assert_forwarded("the Rust API");
        }
    }));
}

#[test]
fn planned_operations_fail_no_write_of_a_worker() {
    let two_copies = simulation(|builder| builder).replicas(NonZeroU16::new(2).unwrap());
    for simulation in first_or_all([two_copies, simulation(|builder| builder)]) {
        output_of(simulation.run(|cluster| async move {
            sleep(5 * SECOND).await;
            let operations = async {
                for server in [0, 1] {
                    cluster.stop(server).await.unwrap();
                    cluster.start(server).await.unwrap();
                    while cluster.engine(server).unwrap().check_ready().is_err() {
                        sleep(SECOND / 10).await;
                    }
                }
                cluster.leave(2).await.unwrap();
                sleep(SECOND).await;
            };
            let writes = async {
                for step in 0.. {
                    let key = step % 10;
                    let total = (step / 10 + 1).to_string();
                    let requests =
                        format!("SET key:{key} {total}\r\nINCR counter:{key}\r\nGET key:{key}\r\n");
                    let expected = format!("+OK\r\n:{total}\r\n${}\r\n{total}\r\n", total.len());
                    assert_eq!(exchange(&cluster, WORKER, &requests).await, expected);
                    cluster.cache(WORKER).unwrap().set(format!("rust:{key}"), total).await.unwrap();
                    sleep(SECOND / 100).await;
                }
            };
            tokio::select! {
                () = operations => {}
                () = writes => {}
            }
        }));
    }
}

/// Deletes a key during its load. Returns the results of that load, and of one that begins after the delete.
async fn load_around_delete(first: &Cache, writer: &Cache, key: &str) -> [Option<bytes::Bytes>; 2] {
    let slow_load = first.get_or_compute(key.to_owned(), async || {
        sleep(SECOND).await;
        "old"
    });
    let load_after_delete = async {
        sleep(SECOND / 2).await;
        writer.routed().delete(key).await.unwrap();
        writer.get_or_compute(key.to_owned(), async || "new").await
    };
    let (before, after) = join(slow_load, load_after_delete).await;
    [before.unwrap(), after.unwrap()]
}

#[test]
fn caller_shares_no_load_that_began_before_its_write() {
    let preset = |builder: NodeBuilder| builder.route(Route::All).partition(Partition::Majority);
    for (simulation, has_slow_servers) in [(simulation(|builder| builder), true), (simulation(preset), false)]
    {
        output_of(simulation.run(move |cluster| async move {
            sleep(10 * SECOND).await;
            // The node that grants the load then receives the delete after the next request for a lease.
            let slow = LinkFaults { latency_ms: 200, ..LinkFaults::NONE };
            for from in SERVERS.into_iter().filter(|_| has_slow_servers) {
                SERVERS.into_iter().for_each(|to| cluster.slow_down(from, to, Some(slow)));
            }
            let writer = cluster.cache(WORKER).unwrap();
            for (number, first) in [WORKER, WORKER + 1].repeat(4).into_iter().enumerate() {
                let key = format!("key:{number}");
                let loaded = load_around_delete(&cluster.cache(first).unwrap(), &writer, &key).await;
                assert_eq!(loaded, [Some("old".into()), Some("new".into())], "{key}");
            }
        }));
    }
}

#[test]
fn write_of_a_parent_hides_its_dependents_from_the_worker_at_once() {
    let cascading =
        simulation(|builder| builder.namespace(NamespaceSettings::new("users", "user:").cascade()));
    output_of(cascading.replicas(NonZeroU16::new(1).unwrap()).run(|cluster| async move {
        sleep(5 * SECOND).await;
        let worker = cluster.cache(WORKER).unwrap();
        for number in 0..10 {
            let (user, page) = (format!("user:{number}"), format!("page:{number}"));
            worker.set(user.clone(), "ada").await.unwrap();
            worker.set(page.clone(), "<h1>ada</h1>").made_from([user.clone()]).await.unwrap();
            for _ in 0..3 {
                assert!(worker.get(&page).await.unwrap().is_some());
            }
            worker.set(user, "Ada").await.unwrap();
            assert_eq!(worker.get(&page).await.unwrap(), None, "{page}");
        }
    }));
}

#[test]
fn quorum_read_at_a_worker_repairs_an_owner() {
    const KEYS: Range<usize> = 0..60;
    let two_copies = without_sync(simulation(|builder| builder)).replicas(NonZeroU16::new(2).unwrap());
    let copies = output_of(two_copies.run(|cluster| async move {
        sleep(5 * SECOND).await;
        cluster.cut(Cut::BothWays, &[0], &[1, 2]);
        let server = cluster.cache(0).unwrap();
        let owned = KEYS
            .map(|key| format!("key:{key}"))
            .filter(|key| !server.engine().lacks(key.as_bytes(), Access::Read));
        let written = Vec::from_iter(owned);
        server.set_many(written.iter().map(|key| (key.clone(), "value"))).await.unwrap();

        // These keys have no common owner, so the worker reads them itself.
        let keys = String::from_iter(KEYS.map(|key| format!(" key:{key}")));
        let replies =
            exchange(&cluster, WORKER, &format!("RUMOUR.CONSISTENCY READ ALL\r\nMGET{keys}\r\n")).await;
        assert_eq!(replies.matches("value").count(), written.len(), "{replies}");
        sleep(SECOND / 10).await;
        (written.len(), count_stored(&cluster, 1, "key:", KEYS) + count_stored(&cluster, 2, "key:", KEYS))
    }));
    assert_eq!(copies.0, copies.1);
}

/// Counters in constant use in a full cache, and how often one has started again.
struct Counters {
    totals: Vec<i64>,
    resets: usize,
    steps: usize,
    /// Whether a transaction increments several counters, which then have no common owner.
    spans_owners: bool,
}

impl Counters {
    const PER_STEP: usize = 10;

    async fn use_at(&mut self, cluster: &Cluster, node: usize, time: Duration) {
        let until = Instant::now() + time;
        while Instant::now() < until {
            let first = self.steps * Self::PER_STEP % self.totals.len();
            let counters = first..first + Self::PER_STEP;
            let mut requests =
                String::from_iter(counters.clone().map(|key| format!("INCR counter:{key}\r\n")));
            if self.spans_owners {
                requests = format!("MULTI\r\n{requests}EXEC\r\n");
            }
            let replies = exchange(cluster, node, &requests).await;
            let totals =
                Vec::from_iter(replies.lines().filter_map(|line| line.strip_prefix(':')?.parse().ok()));
            if totals.len() == counters.len() {
                for (known, total) in self.totals[counters].iter_mut().zip(totals) {
                    self.resets += usize::from(total <= *known);
                    *known = total;
                }
            }
            // The servers stay full. This write may fail while the links break.
            let _ =
                cluster.cache(node).unwrap().set(format!("filler:{}", self.steps), vec![b'v'; 4_000]).await;
            self.steps += 1;
            sleep(SECOND / 10).await;
        }
    }
}

fn count_resets(simulation: Simulation, lost_links: &'static [usize], spans_owners: bool) -> usize {
    output_of(simulation.run(move |cluster| async move {
        sleep(5 * SECOND).await;
        let server = cluster.cache(0).unwrap();
        for key in 0..400 {
            server.set(format!("old:{key}"), vec![b'v'; 4_000]).await.unwrap();
            sleep(SECOND / 100).await;
        }
        assert!(cluster.memory().iter().take(WORKER).all(|memory| memory.evicted > 0));

        let mut counters = Counters { totals: vec![0; 50], resets: 0, steps: 0, spans_owners };
        counters.use_at(&cluster, WORKER, 3 * SECOND).await;
        cluster.cut(Cut::BothWays, &[WORKER], lost_links);
        counters.use_at(&cluster, WORKER, 12 * SECOND).await;
        cluster.heal();
        // The stop fails if it finds writes that it cannot deliver.
        let _ = cluster.stop(WORKER).await;
        counters.use_at(&cluster, WORKER + 1, 5 * SECOND).await;

        let restart = async {
            cluster.stop(0).await.unwrap();
            cluster.start(0).await.unwrap();
        };
        join(restart, counters.use_at(&cluster, WORKER + 1, 15 * SECOND)).await;
        assert!(counters.totals.iter().all(|total| *total > 0));
        counters.resets
    }))
}

#[test]
fn lost_links_of_a_worker_reset_no_counter_in_a_full_cache() {
    let full = || simulation(|builder| builder.max_memory(800_000));
    assert_eq!(count_resets(full(), &[1, 2], false), 0);
}

#[test]
fn lost_link_of_a_worker_resets_no_counter_that_it_increments_itself() {
    for lost_links in first_or_all([&[2], &[1], &[0]]) {
        let full = simulation(|builder| builder.max_memory(800_000)).replicas(NonZeroU16::new(2).unwrap());
        assert_eq!(count_resets(full, lost_links, true), 0);
    }
}
