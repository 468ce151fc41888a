//! What the response cache does with an expired response. `Age` makes one expire without waiting.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::join_all;
use rumour::Node;
use rumour::consistency::Consistency;
use rumour::internals::{Environment, SystemClock, WallClock};
use rumour::layers::ResponseCacheLayer;
use tokio::time::timeout;

use super::client::{FRESH, body, cached, origin, send};
use crate::{cluster, eventually};

const EXPIRED: (&str, &str) = ("reply-age", "100");
const TAGGED: (&str, &str) = ("reply-etag", "\"v\"");
const UNCHANGED: (&str, &str) = ("reply-status", "304");

#[tokio::test]
async fn expired_response_is_confirmed_once_for_all_replicas() {
    let (nodes, calls) = (cluster(2, 2, |node| node).await, Arc::<AtomicU32>::default());
    let apps = [0, 1].map(|node| origin(&calls).layer(ResponseCacheLayer::new(&nodes[node].cache())));
    body(&apps[0], "/a", &[FRESH, EXPIRED, TAGGED, ("reply-kept", "old"), ("reply-changed", "old")]).await;
    for node in &nodes {
        eventually(async || node.cache().get("http:/a ").await.unwrap().is_some()).await;
    }
    let headers = [UNCHANGED, ("reply-changed", "new"), ("if-none-match", "\"other\"")];
    for response in join_all((0..10).map(|number| send(&apps[number % 2], "GET /a", &headers))).await {
        assert_eq!((response.status().as_u16(), &response.body()[..]), (200, "1"));
        assert_eq!(
            ["kept", "changed", "conditions"].map(|name| &response.headers()[name]),
            ["old", "new", "\"v\""]
        );
    }
    assert_eq!(calls.load(SeqCst), 2);
}

#[tokio::test]
async fn confirmation_that_is_personal_or_for_another_tag_is_not_stored() {
    let node = Node::local().await.unwrap();
    let app = cached(&node);
    let cases = [("reply-set-cookie", "id=1"), ("reply-cache-control", "private"), ("reply-etag", "\"w\"")];
    for (number, header) in cases.into_iter().enumerate() {
        let line = format!("GET /{number}");
        let first = send(&app, &line, &[FRESH, EXPIRED, TAGGED]).await;
        assert_eq!(send(&app, &line, &[UNCHANGED, header]).await.body(), first.body());
        let next = send(&app, &line, &[]).await;
        assert!(next.body() != first.body() && !next.headers().contains_key("conditions"), "{header:?}");
    }
}

#[tokio::test]
async fn no_cache_response_is_confirmed_for_every_request() {
    let node = Node::local().await.unwrap();
    let app = cached(&node);
    body(&app, "/a", &[("reply-cache-control", "no-cache, max-age=60"), TAGGED]).await;
    assert_eq!(body(&app, "/a", &[UNCHANGED]).await, "1");
    assert_eq!(send(&app, "GET /a", &[UNCHANGED, ("if-none-match", "\"v\"")]).await.status(), 304);
    assert_eq!(body(&app, "/a", &[("cache-control", "max-stale")]).await, "4");
}

#[tokio::test]
async fn reload_replaces_the_stored_response_unless_it_fails() {
    let node = Node::local().await.unwrap();
    let app = cached(&node);
    body(&app, "/a", &[FRESH]).await;
    for (reload, expected) in [
        (("cache-control", "no-cache"), "2"),
        (("pragma", "no-cache"), "3"),
        (("cache-control", "max-age=0"), "4"),
    ] {
        assert_eq!([body(&app, "/a", &[FRESH, reload]).await, body(&app, "/a", &[]).await], [expected; 2]);
    }
    let failing = [FRESH, ("cache-control", "no-cache"), ("reply-status", "503")];
    assert_eq!([body(&app, "/a", &failing).await, body(&app, "/a", &[]).await], ["5", "4"]);
}

#[tokio::test]
async fn replicas_that_do_not_own_a_response_renew_and_replace_it() {
    let (nodes, calls) = (cluster(3, 1, |node| node).await, Arc::<AtomicU32>::default());
    let apps = [0, 1, 2].map(|node| origin(&calls).layer(ResponseCacheLayer::new(&nodes[node].cache())));
    let all_serve = async |path: &str, expected: &str| {
        for app in &apps {
            eventually(async || body(app, path, &[("cache-control", "only-if-cached")]).await == expected)
                .await;
        }
    };
    for (number, app) in apps.iter().enumerate() {
        let path = format!("/{number}");
        let first = body(app, &path, &[FRESH, EXPIRED, TAGGED]).await;
        assert_eq!(body(app, &path, &[UNCHANGED]).await, first);
        all_serve(&path, &first).await;
        for app in &apps {
            // A reload is not stored if it follows the last write while the clocks are uncertain by over 100 ms.
            eventually(async || {
                let reloaded = body(app, &path, &[FRESH, ("cache-control", "no-cache")]).await;
                timeout(Duration::from_secs(1), all_serve(&path, &reloaded)).await.is_ok()
            })
            .await;
        }
    }
}

struct FastClock;

impl WallClock for FastClock {
    fn now_ms(&self) -> u64 {
        SystemClock.now_ms() + 60
    }
}

#[tokio::test]
async fn reload_replaces_a_response_that_a_faster_clock_has_just_written() {
    let is_first = AtomicBool::new(true);
    let nodes = cluster(2, 1, |node| {
        if is_first.swap(false, SeqCst) {
            node.environment(Environment { wall: Arc::new(FastClock), ..Environment::default() })
        } else {
            node
        }
    })
    .await;
    let (calls, writer) = (Arc::<AtomicU32>::default(), nodes[0].cache().with(Consistency::Quorum));
    let apps = [0, 1].map(|node| origin(&calls).layer(ResponseCacheLayer::new(&nodes[node].cache())));
    for number in 0..6 {
        let (path, key) = (format!("/{number}"), format!("http:/{number} "));
        // A busy machine can add to the uncertainty of the clocks for a moment.
        eventually(async || {
            body(&apps[0], &path, &[FRESH]).await;
            let Some(value) = writer.get(&key).await.unwrap() else { return false };
            writer.set(key.clone(), value).await.unwrap();
            let reloaded = body(&apps[1], &path, &[FRESH, ("cache-control", "no-cache")]).await;
            let is_served =
                async || body(&apps[0], &path, &[("cache-control", "only-if-cached")]).await == reloaded;
            timeout(Duration::from_secs(1), eventually(is_served)).await.is_ok()
        })
        .await;
    }
}

#[tokio::test]
async fn stale_response_is_served_while_one_call_replaces_it() {
    let node = Node::local().await.unwrap();
    let app = cached(&node);
    body(&app, "/a", &[("reply-cache-control", "max-age=60, stale-while-revalidate=600"), EXPIRED]).await;
    assert_eq!(join_all([0; 5].map(|_| body(&app, "/a", &[FRESH]))).await, ["1"; 5]);
    eventually(async || body(&app, "/a", &[FRESH]).await == "2").await;
    assert_eq!(body(&app, "/b", &[]).await, "3");
}

#[tokio::test]
async fn stale_response_stands_in_for_an_error_only_where_it_says_so() {
    let node = Node::local().await.unwrap();
    let app = cached(&node);
    let cases = [
        ("stale-if-error=600", "503", 200),
        ("stale-if-error=600", "404", 404),
        ("stale-if-error=30", "503", 503),
        ("stale-if-error=600, must-revalidate", "503", 503),
        ("stale-while-revalidate=30", "503", 503),
    ];
    for (number, (directives, status, expected)) in cases.into_iter().enumerate() {
        let line = format!("GET /{number}");
        send(&app, &line, &[FRESH, ("reply-cache-control", directives), EXPIRED, TAGGED]).await;
        for _ in 0..2 {
            assert_eq!(
                send(&app, &line, &[("reply-status", status)]).await.status(),
                expected,
                "{directives}"
            );
        }
    }
    node.cache().invalidate_prefix("http:/0").await.unwrap();
    assert_eq!(send(&app, "GET /0", &[("reply-status", "503")]).await.status(), 503);
}
