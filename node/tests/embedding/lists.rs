//! Lists, whose changes are routed to a primary. Where all nodes own every key, that is the first node.

use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{FutureExt, join_all};
use rumour::values::{VALUE_BYTES_LIMIT, ValueType};
use rumour::{Cache, CacheError, Consistency, EvictionPolicy, Node};
use tokio::time::{sleep, timeout};

use super::{PATIENCE, cluster, eventually};
use crate::shared::first_or_all;

/// Long enough for a call that was started at the same time to find its list empty.
const MOMENT: Duration = Duration::from_millis(100);

fn jobs(count: usize) -> Vec<Bytes> {
    (0..count).map(|number| format!("job {number:04}").into()).collect()
}

/// Takes jobs until it receives an empty one.
async fn work(cache: &Cache, patience: Duration) -> Vec<Bytes> {
    let mut taken = Vec::new();
    loop {
        match cache.list("jobs").pop_front_timeout(patience).await.unwrap() {
            Some(job) if job.is_empty() => return taken,
            job => taken.extend(job),
        }
    }
}

/// Pushes the jobs, and then an empty one for each worker.
async fn produce(cache: &Cache, jobs: &[Bytes], workers: usize) {
    for job in jobs.iter().cloned().chain(vec![Bytes::new(); workers]) {
        cache.list("jobs").push_back(job).await.unwrap();
    }
}

fn sorted(taken: Vec<Vec<Bytes>>) -> Vec<Bytes> {
    let mut all = Vec::from_iter(taken.into_iter().flatten());
    all.sort();
    all
}

#[tokio::test]
async fn a_list_is_changed_through_every_node() {
    let nodes = cluster(3, 3, |node| node).await;
    let caches = nodes.iter().map(Node::cache);
    for cache in caches.chain([nodes[1].cache().with(Consistency::Quorum)]) {
        let list = cache.list("letters");
        assert_eq!((list.pop_front().await, list.is_empty().await), (Ok(None), Ok(true)));
        for letter in ["b", "a", "c", "a", "d", "a", "e", "f"] {
            list.push_back(letter).await.unwrap();
        }
        assert_eq!(list.push_front("a").await, Ok(9));
        assert_eq!(list.range(1..=3).await.unwrap(), ["b", "a", "c"]);
        assert_eq!(list.range(7..99).await.unwrap(), ["e", "f"]);
        assert!(list.range((Bound::Excluded(5), Bound::Excluded(2))).await.unwrap().is_empty());
        assert_eq!((list.remove("a").await, list.remove("z").await), (Ok(true), Ok(false)));
        assert_eq!((list.remove_all("a").await, list.len().await), (Ok(3), Ok(5)));
        assert_eq!((list.trim(1..).await, list.pop_back().await), (Ok(1), Ok(Some("f".into()))));
        assert_eq!(list.move_to("letters").await, Ok(Some("c".into())));
        assert_eq!(list.move_to("moved").await, Ok(Some("d".into())));
        assert_eq!(cache.list("moved").pop_front().await, Ok(Some("d".into())));
        assert_eq!(list.range(..).await.unwrap(), ["e", "c"]);
        assert_eq!((list.trim(..0).await, list.move_to("moved").await), (Ok(2), Ok(None)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_job_is_popped_once_although_timeouts_fire_during_pops() {
    for owners in first_or_all([2, 3]) {
        let (nodes, jobs) = (cluster(3, owners, |node| node).await, jobs(150));
        let workers = Vec::from_iter(
            nodes
                .iter()
                .map(Node::cache)
                .map(|cache| tokio::spawn(async move { work(&cache, Duration::from_millis(1)).await })),
        );
        produce(&nodes[1].cache(), &jobs, workers.len()).await;
        let taken = timeout(PATIENCE, join_all(workers)).await.unwrap();
        assert_eq!(sorted(taken.into_iter().map(Result::unwrap).collect()), jobs);
    }
}

#[tokio::test]
async fn a_dropped_pop_puts_its_element_back() {
    let (nodes, jobs) = (cluster(2, 2, |node| node).await, jobs(3));
    produce(&nodes[0].cache(), &jobs, 0).await;
    drop_pops(&nodes, &jobs).await;
}

#[tokio::test]
async fn full_nodes_take_back_the_element_of_a_dropped_pop() {
    let nodes = cluster(2, 2, |node| node.max_memory(1 << 20).eviction(EvictionPolicy::NoEviction)).await;
    let (primary, jobs) = (nodes[0].cache(), jobs(3));
    produce(&primary, &jobs, 0).await;
    for key in ["a", "b"] {
        primary.set(key, vec![0; 700_000]).await.unwrap();
    }
    eventually(async || nodes[1].status().memory.used_bytes > 1 << 20).await;
    drop_pops(&nodes, &jobs).await;
    for cache in nodes.iter().map(Node::cache) {
        assert_eq!(cache.list("jobs").push_back("new").await, Err(CacheError::OutOfMemory));
    }
}

/// Drops pops at each node once they have taken one of the `jobs`, and waits for it to return.
async fn drop_pops(nodes: &[Node], jobs: &[Bytes]) {
    let primary = nodes[0].cache();
    for cache in nodes.iter().map(Node::cache) {
        let list = cache.list("jobs");
        for mut pop in [list.pop_front().boxed(), list.pop_back_timeout(PATIENCE).boxed()] {
            while primary.list("jobs").len().await == Ok(jobs.len()) {
                assert_eq!(pop.as_mut().now_or_never(), None);
                tokio::task::yield_now().await;
            }
            drop(pop);
            eventually(async || primary.list("jobs").range(..).await.unwrap() == jobs).await;
        }
    }
}

#[tokio::test]
async fn a_pop_that_is_dropped_before_it_is_sent_is_withdrawn() {
    let (nodes, jobs) = (cluster(2, 2, |node| node).await, jobs(3));
    let (cache, forwarded) = (nodes[1].cache(), || nodes[1].status().routing.unwrap().forwarded);
    produce(&cache, &jobs[..1], 0).await;
    let before = forwarded();
    // The pop has to wait until the primary has this write.
    cache.set("earlier", "write").await.unwrap();
    assert_eq!(cache.list("jobs").pop_front().now_or_never(), None);
    produce(&cache, &jobs[1..], 0).await;
    assert_eq!((forwarded() - before, cache.list("jobs").range(..).await), (2, Ok(jobs)));
}

#[tokio::test]
async fn a_push_at_another_node_ends_a_wait() {
    for owners in first_or_all([1, 3]) {
        let nodes = cluster(3, owners, |node| node).await;
        for (waiting, pushing) in [(0, 1), (1, 2), (2, 0)] {
            let (waiting, pushing) = (nodes[waiting].cache(), nodes[pushing].cache());
            let (list, jobs) = (waiting.list("{q}"), jobs(1));
            let push = async || {
                sleep(MOMENT).await;
                pushing.list("{q}").push_back(jobs[0].clone()).await.unwrap();
            };
            assert_eq!(list.pop_back_timeout(MOMENT).await, Ok(None));
            assert_eq!(
                tokio::join!(list.move_to_timeout("{q}:active", PATIENCE), push()).0.unwrap().unwrap(),
                jobs[0]
            );
            assert_eq!(tokio::join!(list.pop_back_timeout(PATIENCE), push()).0.unwrap().unwrap(), jobs[0]);
        }
        assert_eq!(nodes[0].cache().list("{q}:active").len().await, Ok(3));
    }
}

#[tokio::test]
async fn no_call_fails_while_the_primary_stops() {
    let (mut nodes, jobs) = (cluster(3, 3, |node| node).await, jobs(150));
    let (primary, caches) = (nodes.remove(0), Vec::from_iter(nodes.iter().map(Node::cache)));
    let stop = async {
        eventually(async || nodes[0].status().routing.is_some_and(|routing| routing.forwarded > 20)).await;
        primary.stop().await.unwrap();
    };
    let workers = join_all(caches.iter().map(|cache| work(cache, PATIENCE)));
    let all = async { tokio::join!(workers, produce(&caches[0], &jobs, caches.len()), stop).0 };
    assert_eq!(sorted(timeout(PATIENCE, all).await.unwrap()), jobs);
}

#[tokio::test]
async fn a_wait_ends_when_its_node_stops() {
    let node = Node::local().await.unwrap();
    let cache = node.cache();
    let list = cache.list("jobs");
    let stop = async {
        sleep(MOMENT).await;
        node.stop().await.unwrap();
    };
    assert_eq!(tokio::join!(list.pop_front_timeout(Duration::MAX), stop).0, Err(CacheError::Closed));
    assert_eq!(list.push_back("late").await, Err(CacheError::Closed));
}

#[tokio::test]
async fn a_refused_change_loses_nothing() {
    let nodes = cluster(3, 3, |node| node).await;
    let wrong = Some(CacheError::WrongValueType { wanted: ValueType::List });
    for cache in nodes.iter().map(Node::cache) {
        cache.set("text", "ada").await.unwrap();
        let (text, list) = (cache.list("text"), cache.list("list"));
        assert_eq!(text.push_back("a").await.err(), wrong);
        assert_eq!(text.pop_front_timeout(PATIENCE).await.err(), wrong);
        assert_eq!(text.len().await.err(), wrong);
        list.push_back("a").await.unwrap();
        assert_eq!(list.move_to("text").await.err(), wrong);
        let too_large = list.push_back(vec![0; VALUE_BYTES_LIMIT + 1]).await;
        assert!(matches!(too_large, Err(CacheError::ValueTooLarge { .. })));
        assert_eq!(list.pop_back().await, Ok(Some("a".into())));
        assert_eq!(cache.get("text").await, Ok(Some("ada".into())));
    }
}

#[tokio::test]
async fn an_element_of_the_maximum_size_reaches_the_primary_and_returns() {
    let nodes = cluster(2, 2, |node| node).await;
    let (cache, large) = (nodes[1].cache(), Bytes::from(vec![7; VALUE_BYTES_LIMIT]));
    assert_eq!(cache.list("large").push_back(large.clone()).await, Ok(1));
    assert!(cache.list("large").pop_front().await == Ok(Some(large)));
}

#[cfg(feature = "redis")]
#[tokio::test]
async fn redis_clients_share_the_lists() {
    let nodes = cluster(3, 3, |node| node).await;
    let (cache, mut client) =
        (nodes[1].cache(), rumour::internals::LocalServer::new(nodes[2].engine()).connect());
    let list = cache.list("jobs");
    let (popped, _) = tokio::join!(list.pop_front_timeout(PATIENCE), client.exchange(b"LPUSH jobs a b\r\n"));
    assert_eq!((popped, list.pop_back().await), (Ok(Some("b".into())), Ok(Some("a".into()))));
    let (reply, _) = tokio::join!(client.exchange(b"BLPOP jobs 60\r\n"), list.push_back("c"));
    assert_eq!(reply, "*2\r\n$4\r\njobs\r\n$1\r\nc\r\n");
}
