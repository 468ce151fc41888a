//! Tests that large commands and replies cross slow links once, however long that takes.

use std::num::{NonZeroU16, NonZeroU64};
use std::time::Duration;

use bytes::Bytes;
use rumour::internals::{Access, LocalServer};
use rumour::{Consistency, Tuning};
use rumour_sim::cluster::{Cluster, Writers};
use rumour_sim::net::LinkFaults;
use rumour_sim::runner::{Settings, run};
use tokio::time::{Instant, sleep, timeout};

use crate::{first_or_all, output_of};

const NODES: usize = 3;
const KEY: &str = "~large";
const MB: usize = 1_000_000;
const DISTANT: LinkFaults = LinkFaults { latency_ms: 20, ..LinkFaults::NONE };

/// A cluster in which the client's node does not own the key, and has slow links to the owners.
struct SlowCluster {
    cluster: Cluster,
    client: usize,
    owner: usize,
    bytes_per_second: u64,
}

impl SlowCluster {
    async fn call(&self, node: usize, route: &str, words: &[&str]) -> Bytes {
        let server = LocalServer::new(self.cluster.engine(node).unwrap());
        let mut connection = server.connect();
        assert_eq!(connection.exchange(format!("RUMOUR.ROUTE {route}\r\n").as_bytes()).await, "+OK\r\n");
        let bulks = Vec::from_iter(words.iter().map(|word| bulk(word)));
        connection.exchange(format!("*{}\r\n{}", words.len(), bulks.concat()).as_bytes()).await
    }

    fn slow_down(&self, one: usize, other: usize) {
        let cluster = &self.cluster;
        let bandwidth = NonZeroU64::new(self.bytes_per_second);
        for (from, to) in [(one, other), (other, one)] {
            cluster.slow_down(from, to, Some(DISTANT));
            cluster.world().network().set_bandwidth(cluster.address(from), cluster.address(to), bandwidth);
        }
    }

    /// Makes the link between the owners slow too, and returns the second owner.
    async fn slow_down_owners(&self) -> usize {
        let other = (self.owner + 1) % NODES;
        self.slow_down(self.owner, other);
        sleep(Duration::from_secs(5)).await;
        other
    }

    /// Writes a value of this size at an owner, and returns it.
    async fn store(&self, bytes: usize) -> String {
        let value = value_of(bytes);
        assert_eq!(self.call(self.owner, "local", &["SET", KEY, &value]).await, "+OK\r\n");
        sleep(Duration::from_secs(5)).await;
        value
    }

    /// Awaits a request, which must end before a link could have carried `bytes` twice.
    async fn in_time<R>(&self, bytes: usize, request: impl Future<Output = R>) -> R {
        let limit = Duration::from_millis(1_900 * bytes as u64 / self.bytes_per_second);
        timeout(limit, request).await.unwrap()
    }
}

fn bulk(word: &str) -> String {
    format!("${}\r\n{word}\r\n", word.len())
}

/// Returns a value whose parts differ, so that their order matters.
fn value_of(bytes: usize) -> String {
    "0123456789".repeat(bytes / 10)
}

fn with_links(kbit_per_second: u64, test: impl AsyncFnOnce(&SlowCluster) + Send + 'static) {
    with_tuning(Tuning::default(), kbit_per_second, test);
}

fn with_tuning(tuning: Tuning, kbit_per_second: u64, test: impl AsyncFnOnce(&SlowCluster) + Send + 'static) {
    let mut settings = Settings::new(1);
    settings.ownership.replicas = NonZeroU16::new(2);
    output_of(run(settings, move |world| async move {
        let cluster = Cluster::new(world, NODES, tuning, Writers::Anyone);
        cluster.start_all().await;
        sleep(Duration::from_secs(20)).await;
        let client = (0..NODES).find(|node| !cluster.engine(*node).unwrap().holds(KEY.as_bytes())).unwrap();
        let bytes_per_second = kbit_per_second * 125;
        let slow = SlowCluster { cluster, client, owner: (client + 1) % NODES, bytes_per_second };
        for owner in (0..NODES).filter(|node| *node != client) {
            slow.slow_down(client, owner);
        }
        sleep(Duration::from_secs(5)).await;
        Box::pin(test(&slow)).await;
        slow.cluster.end().await;
    }));
}

#[test]
fn non_owner_gets_a_large_value() {
    for kbit_per_second in first_or_all([800, 8_000]) {
        with_links(kbit_per_second, async |slow| {
            let value = slow.store(8 * MB).await;
            let reply = slow.in_time(8 * MB, slow.call(slow.client, "local", &["GET", KEY])).await;
            assert!(reply == bulk(&value), "the reply has {} bytes", reply.len());
        });
    }
}

#[test]
fn rust_get_outlasts_the_timeout_of_a_request() {
    with_links(400, async |slow| {
        let value = slow.store(2 * MB).await;
        let cache = slow.cluster.cache(slow.client).unwrap();
        let read = slow.in_time(2 * MB, cache.get(KEY)).await.unwrap().unwrap();
        assert!(read == value, "the value has {} bytes", read.len());
    });
}

#[test]
fn large_routed_write_succeeds_and_lets_small_ones_pass() {
    for kbit_per_second in first_or_all([400, 4_000]) {
        with_links(kbit_per_second, async |slow| {
            let value = value_of(2 * MB);
            let words = ["SET", KEY, &value];
            let large = slow.in_time(2 * MB, slow.call(slow.client, "all", &words));
            let small = async {
                sleep(Duration::from_secs(1)).await;
                let began = Instant::now();
                assert_eq!(slow.call(slow.client, "all", &["SET", KEY, "small"]).await, "+OK\r\n");
                began.elapsed()
            };
            let (reply, delay) = tokio::join!(large, small);
            assert_eq!(reply, "+OK\r\n");
            assert!(delay < Duration::from_secs(2), "{delay:?}");
            assert_eq!(slow.call(slow.client, "all", &["STRLEN", KEY]).await, ":2000000\r\n");
        });
    }
}

#[test]
fn forwarded_update_has_a_large_command_and_a_large_reply() {
    with_links(2_000, async |slow| {
        let old = slow.store(2 * MB).await;
        let new = value_of(5 * MB);
        let reply = slow.in_time(7 * MB, slow.call(slow.client, "local", &["GETSET", KEY, &new])).await;
        assert!(reply == bulk(&old), "the reply has {} bytes", reply.len());
        sleep(Duration::from_secs(5)).await;
        let stored = slow.call(slow.owner, "local", &["GET", KEY]).await;
        assert!(stored == bulk(&new), "the owner has {} bytes", stored.len());
    });
}

#[test]
fn abandoned_upload_is_never_executed() {
    with_links(4_000, async |slow| {
        let value = value_of(5 * MB);
        let words = ["SET", KEY, &value];
        assert!(timeout(Duration::from_secs(10), slow.call(slow.client, "all", &words)).await.is_err());
        sleep(Duration::from_secs(30)).await;
        assert_eq!(slow.call(slow.client, "all", &["EXISTS", KEY]).await, ":0\r\n");
    });
}

#[test]
fn fetch_outlasts_the_age_limit_of_its_reply() {
    with_links(800, async |slow| {
        slow.store(3 * MB).await;
        let engine = slow.cluster.engine(slow.client).unwrap();
        let began = Instant::now();
        let fetched = slow.in_time(3 * MB, engine.recall([KEY.as_bytes()], Access::Read)).await;
        fetched.check(KEY.as_bytes()).unwrap();
        assert!(began.elapsed() > Duration::from_secs(30), "the value cannot have arrived yet");
    });
}

#[test]
fn quorum_read_compares_a_collection_after_a_slow_transfer() {
    with_links(2_000, async |slow| {
        // The ledger expects a string unless the key starts with a mark.
        let hash = format!("~{{{KEY}}}hash");
        for field in 0..200 {
            slow.call(slow.owner, "local", &["HSET", &hash, &field.to_string(), &value_of(100)]).await;
        }
        let other = slow.slow_down_owners().await;
        slow.cluster.cache(slow.owner).unwrap().set(KEY, value_of(MB)).await.unwrap();
        assert_eq!(slow.call(slow.owner, "local", &["HSET", &hash, "late", "1"]).await, ":1\r\n");

        let server = LocalServer::new(slow.cluster.engine(other).unwrap());
        let mut connection = server.connect();
        assert_eq!(connection.exchange(b"RUMOUR.CONSISTENCY READ QUORUM WRITE QUORUM\r\n").await, "+OK\r\n");
        assert_eq!(connection.exchange(format!("EXISTS {hash} {KEY}\r\n").as_bytes()).await, ":2\r\n");
    });
}

#[test]
fn quorum_read_waits_for_a_large_value() {
    // The smaller value fits into a reply.
    for bytes in first_or_all([2 * MB, MB]) {
        with_links(2_000, async move |slow| {
            let other = slow.slow_down_owners().await;
            let value = value_of(bytes);
            slow.cluster.cache(slow.owner).unwrap().set(KEY, value.clone()).await.unwrap();
            let quorum = slow.cluster.cache(other).unwrap().with(Consistency::Quorum);
            // Replication sends a copy too.
            let read = slow.in_time(2 * bytes, quorum.get(KEY)).await.unwrap().unwrap();
            assert!(read == value, "the value has {} bytes", read.len());
        });
    }
}

#[test]
fn quorum_write_waits_for_its_own_large_value_or_one_ahead_of_it() {
    with_links(2_000, async |slow| {
        slow.slow_down_owners().await;
        let quorum = slow.cluster.cache(slow.owner).unwrap().with(Consistency::Quorum);
        let large = slow.in_time(2 * MB, quorum.set(KEY, value_of(2 * MB)).into_future());
        let small = async {
            sleep(Duration::from_secs(1)).await;
            slow.in_time(2 * MB, quorum.set(format!("{{{KEY}}}small"), "small").into_future()).await
        };
        let (large, small) = tokio::join!(large, small);
        large.unwrap();
        small.unwrap();
    });
}

#[test]
fn large_quorum_operations_fail_once_their_transfer_stalls() {
    with_links(2_000, async |slow| {
        let other = slow.slow_down_owners().await;
        let writer = slow.cluster.cache(slow.owner).unwrap().with(Consistency::Quorum);
        let reader = slow.cluster.cache(other).unwrap().with(Consistency::Quorum);
        let began = Instant::now();
        let write = async {
            writer.set(KEY, value_of(2 * MB)).await.unwrap_err();
            began.elapsed()
        };
        let read = async {
            sleep(Duration::from_secs(1)).await;
            reader.get(KEY).await.map(drop).unwrap_err();
            began.elapsed()
        };
        let queued = async {
            sleep(Duration::from_secs(1)).await;
            writer.set(format!("{{{KEY}}}small"), "small").await.unwrap_err();
            began.elapsed()
        };
        let stall = async {
            sleep(Duration::from_secs(4)).await;
            slow.cluster.stall(other);
        };
        let (write, read, queued, ()) = tokio::join!(write, read, queued, stall);
        slow.cluster.resume(other);
        for taken in [write, read, queued] {
            assert!((4..7).contains(&taken.as_secs()), "{taken:?}");
        }
    });
}

#[test]
fn configured_patience_ends_large_quorum_operations_despite_progress() {
    let tuning = Tuning { consistency_patience: Duration::from_millis(1_500), ..Tuning::default() };
    with_tuning(tuning, 2_000, async |slow| {
        let other = slow.slow_down_owners().await;
        let writer = slow.cluster.cache(slow.owner).unwrap().with(Consistency::Quorum);
        let reader = slow.cluster.cache(other).unwrap().with(Consistency::Quorum);
        let limit = Duration::from_secs(2);
        timeout(limit, writer.set(KEY, value_of(2 * MB))).await.unwrap().unwrap_err();
        timeout(limit, writer.set(format!("{{{KEY}}}small"), "small")).await.unwrap().unwrap_err();
        timeout(limit, reader.get(KEY)).await.unwrap().map(drop).unwrap_err();
    });
}
