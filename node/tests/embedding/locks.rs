//! Tests the Rust API for locks, elections and registers on real nodes. The simulator covers failures.

use std::num::NonZeroUsize;
use std::time::Duration;

use futures_util::FutureExt;
use rumour::{Cache, CacheError, LockError, NamespaceSettings, Node};
use tokio::time::{sleep, timeout};

use crate::shared::embedded::{eventually, member, new_key, single};

const LONG: Duration = Duration::from_secs(30);

async fn alone() -> Node {
    single().start().await.unwrap()
}

async fn await_waiters(cache: &Cache, count: u64) {
    let is_reached = async || {
        cache.engine().list_locks().await.unwrap().locks.iter().map(|lock| lock.waiting).sum::<u64>() == count
    };
    eventually(is_reached).await;
}

#[tokio::test]
async fn lock_passes_between_nodes_and_no_group_exists_before() {
    let key = new_key();
    let a = member(Node::builder(), "a", &key, None).start().await.unwrap();
    let b = member(Node::builder(), "b", &key, [&a]).start().await.unwrap();
    a.cache().set("k", "v").await.unwrap();
    assert_eq!((a.engine().list_locks().await.unwrap().total, a.status().locks), (0, None));
    let first = b.cache().lock("k").wait(LONG).await.unwrap();
    let tried = a.cache().lock("k").wait(Duration::ZERO).await;
    assert_eq!(tried.unwrap_err(), LockError::Timeout { waited: Duration::ZERO });
    let second = tokio::spawn(a.cache().lock("k").wait(LONG).into_future());
    await_waiters(&a.cache(), 1).await;
    // Stopping a node releases its locks, long before their leases end.
    b.stop().await.unwrap();
    timeout(LONG, first.lost()).await.unwrap();
    assert!(timeout(LONG / 3, second).await.unwrap().unwrap().unwrap().fence() > first.fence());
    assert_eq!(first.release().await, Err(LockError::Lost));
}

#[tokio::test]
async fn only_voter_keeps_leading_while_it_is_idle() {
    let node = alone().await;
    let guard = node.cache().lock("k").await.unwrap();
    sleep(Duration::from_secs(2)).await;
    assert_eq!(guard.release().await, Ok(()));
}

#[tokio::test]
async fn readers_share_a_lock_and_queue_behind_a_writer() {
    let node = alone().await;
    let cache = node.cache();
    let readers = [cache.read_lock("k").await.unwrap(), cache.read_lock("k").await.unwrap()];
    let writer = tokio::spawn(cache.write_lock("k").wait(LONG).into_future());
    await_waiters(&cache, 1).await;
    assert!(cache.read_lock("k").wait(Duration::ZERO).await.is_err());
    drop(readers);
    assert!(writer.await.unwrap().unwrap().is_held());
}

#[tokio::test]
async fn owner_reenters_but_neither_upgrades_nor_deadlocks() {
    let node = alone().await;
    let (one, two) = (node.cache().lock_owner(), node.cache().lock_owner());
    let (outer, inner) = (one.lock("a").await.unwrap(), one.lock("a").await.unwrap());
    assert_eq!(inner.fence(), outer.fence());
    assert_eq!(one.lock_all(["a", "z"]).await.unwrap().fence_of("a"), Some(outer.fence()));
    outer.release().await.unwrap();
    let read = two.read_lock("b").await.unwrap();
    assert_eq!(two.write_lock("b").await.unwrap_err(), LockError::Upgrade);
    let waiting = tokio::spawn(one.lock("b").wait(LONG).into_future());
    await_waiters(&node.cache(), 1).await;
    assert_eq!(two.lock("a").await.unwrap_err(), LockError::Deadlock { cycle: vec!["a".into(), "b".into()] });
    drop(read);
    assert!(waiting.await.unwrap().is_ok() && inner.is_held());
}

#[tokio::test]
async fn failed_or_dropped_request_leaves_nothing_locked() {
    let node = alone().await;
    let cache = node.cache();
    let held = cache.lock("b").await.unwrap();
    assert!(cache.lock_all(["b", "a"]).wait(Duration::from_millis(50)).await.is_err());
    assert!(timeout(Duration::from_millis(50), cache.lock("b").wait(LONG)).await.is_err());
    held.release().await.unwrap();
    assert!(cache.lock_all(["b", "a", "b"]).wait(Duration::ZERO).await.is_ok());
}

#[tokio::test]
async fn change_that_is_dropped_before_it_is_sent_has_no_effect() {
    let node = alone().await;
    let register = node.cache().register("register");
    let version = register.compare_and_set(0, "old").await.unwrap().unwrap();
    assert!(register.compare_and_set(version, "dropped").now_or_never().is_none());
    assert!(register.compare_and_set(version, "new").await.unwrap().is_some());
}

#[tokio::test]
async fn candidates_lead_in_turn() {
    let node = alone().await;
    let cache = node.cache();
    assert_eq!(cache.leader("job").await.unwrap(), None);
    let (_lock, first) = (cache.lock("job").await.unwrap(), cache.elect("job", "one").await.unwrap());
    let second = tokio::spawn(cache.elect("job", "two").into_future());
    assert_eq!(cache.leader("job").await.unwrap().unwrap().info, "one");
    drop(first);
    let (second, leader) = (second.await.unwrap().unwrap(), cache.leader("job").await.unwrap().unwrap());
    assert_eq!((leader.info, leader.fence), ("two".into(), second.fence()));
}

#[tokio::test]
async fn invalid_requests_are_refused() {
    let strong = NamespaceSettings::new("strong", "s:").strong();
    let node = single().namespace(strong).start().await.unwrap();
    let cache = node.cache();
    for lease in [Duration::ZERO, Duration::from_secs(61), Duration::MAX] {
        assert!(matches!(cache.lock("k").lease(lease).await, Err(LockError::InvalidLease { .. })));
    }
    assert!(matches!(cache.lock(vec![0; 1025]).await, Err(LockError::TooLarge { .. })));
    assert!(matches!(
        cache.register("k").compare_and_set(0, vec![0; 2 << 20]).await,
        Err(LockError::TooLarge { .. })
    ));
    assert_eq!(cache.get("s:k").await, Err(CacheError::Strong));
    assert_eq!(cache.set("s:k", "v").await, Err(CacheError::Strong));
    assert_eq!(cache.counter("s:k").add(1).await, Err(CacheError::Strong));
    assert_eq!(node.status().locks, None, "no refused request founds a group");
}

#[tokio::test]
async fn full_table_refuses_growth_until_a_register_is_deleted() {
    let node = alone().await;
    let (cache, value) = (node.cache(), bytes::Bytes::from(vec![0; (1 << 20) - 258]));
    let mut versions = Vec::new();
    for number in 10..74 {
        versions.push(
            cache.register(number.to_string()).compare_and_set(0, value.clone()).await.unwrap().unwrap(),
        );
    }
    assert_eq!(cache.register("more").compare_and_set(0, "v").await, Err(LockError::Full));
    assert_eq!(cache.lock("k").await.unwrap_err(), LockError::Full);
    assert!(cache.register("10").compare_and_delete(versions[0]).await.unwrap().is_some());
    assert!(cache.lock("k").await.is_ok());
}

#[tokio::test]
async fn cluster_with_a_used_key_is_in_quarantine_unless_all_its_nodes_are_members() {
    let key = new_key();
    member(Node::builder(), "a", &key, None).start().await.unwrap().stop().await.unwrap();
    let node = member(Node::builder(), "a", &key, None).start().await.unwrap();
    let refused = node.cache().lock("k").wait(Duration::ZERO).await;
    assert!(matches!(refused, Err(LockError::Quarantine { remaining }) if remaining > LONG), "{refused:?}");
    let node = member(Node::builder(), "a", &key, None).max_nodes(NonZeroUsize::MIN).start().await.unwrap();
    assert!(node.cache().lock("k").wait(Duration::ZERO).await.is_ok());
}

#[tokio::test]
async fn request_whose_wait_ends_during_the_quarantine_reports_the_quarantine() {
    const LEASE_LIMIT: Duration = Duration::from_secs(600);
    let key = new_key();
    member(Node::builder(), "a", &key, None).start().await.unwrap().stop().await.unwrap();
    let builder = || Node::builder().lease_limit(LEASE_LIMIT);
    let a = member(builder(), "a", &key, None).start().await.unwrap();
    let b = member(builder(), "b", &key, [&a]).start().await.unwrap();
    let cache = b.cache();
    eventually(async || cache.leader("e").await.is_ok()).await;

    let requests = [
        a.cache().lock("k"),
        cache.lock("k"),
        cache.read_lock("k"),
        cache.lock_all(["k", "l"]),
        cache.elect("e", "b").wait(Duration::from_millis(5_100)),
    ];
    for refused in futures_util::future::join_all(requests.map(IntoFuture::into_future)).await {
        let Err(LockError::Quarantine { remaining }) = refused else { panic!("{refused:?}") };
        assert!(remaining > LEASE_LIMIT / 2, "{remaining:?}");
    }
}

/// The log of a service with its own subscriber, which sees the nodes on the current thread.
#[cfg(feature = "cli")]
mod host_log {
    use std::any::Any;

    use tempfile::NamedTempFile;
    use tracing::subscriber::{NoSubscriber, set_default};

    use super::*;
    use crate::shared::embedded::is_settled;

    /// Returns a function that counts a text in the log, and a guard that keeps the log running.
    fn start_log() -> (impl Fn(&str) -> usize, impl Any) {
        let file = NamedTempFile::new().unwrap();
        // With a single dispatcher, `tracing` disables an event that another thread reaches first.
        let second = tracing::Dispatch::new(NoSubscriber::new());
        let log = tracing_subscriber::fmt().with_ansi(false).with_writer(file.reopen().unwrap()).finish();
        let count = move |text: &str| std::fs::read_to_string(file.path()).unwrap().matches(text).count();
        (count, (second, set_default(log)))
    }

    #[tokio::test]
    async fn dead_voter_causes_one_line_when_it_goes_and_one_when_it_returns() {
        let ((count, _logging), key) = (start_log(), new_key());
        let start =
            |name: &str, seed: Option<&Node>| Box::pin(member(Node::builder(), name, &key, seed).start());
        let a = start("a", None).await.unwrap();
        let (b, c) = (start("b", Some(&a)).await.unwrap(), start("c", Some(&a)).await.unwrap());
        eventually(async || [&a, &b, &c].iter().all(|node| is_settled(node, 3))).await;
        let _guard = a.cache().lock("k").wait(LONG).await.unwrap();
        let votes = |node: &&Node| node.status().locks.is_some_and(|locks| locks.table.is_some());
        eventually(async || [&a, &b, &c].iter().all(votes)).await;
        drop(c);
        eventually(async || count("voter=c") == 2).await;
        let _c = start("c", Some(&a)).await.unwrap();
        eventually(async || count("has returned voter=c") == 2).await;
        assert_eq!((count("voter=c"), count("openraft")), (4, 0), "two nodes share this log");
    }

    #[tokio::test]
    async fn odd_prefix_causes_a_warning_at_the_start_and_when_it_is_set() {
        let (count, _logging) = start_log();
        let node =
            single().namespace(NamespaceSettings::new("locks", "lock:*").strong()).start().await.unwrap();
        node.cache().set_namespace(NamespaceSettings::new("users", "user: ")).unwrap();
        assert_eq!((count("did you mean \"lock:\"?"), count("did you mean \"user:\"?")), (1, 1));
    }
}
