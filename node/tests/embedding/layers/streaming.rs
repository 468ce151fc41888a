//! Slow handlers and slow bodies: nobody waits for the response cache longer than it helps.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::routing::get;
use futures_util::stream;
use http_body_util::BodyExt;
use rumour::layers::ResponseCacheLayer;
use rumour::{NamespaceSettings, Node, NodeBuilder, Ttl};
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;

use super::client::{FRESH, body, open, origin, request, send};
use crate::{PATIENCE, eventually};

/// Sends the parts of one body, which ends when this is dropped.
type Feed = mpsc::UnboundedSender<Result<&'static str, &'static str>>;

/// Returns a service with cacheable streams, and the feed of each call. The part `panic` makes a stream panic.
fn streams(layer: ResponseCacheLayer) -> (Router, mpsc::UnboundedReceiver<Feed>) {
    let (calls, feeds) = mpsc::unbounded_channel::<Feed>();
    let handler = async move || {
        let (feed, mut parts) = mpsc::unbounded_channel();
        calls.send(feed).unwrap();
        let parts = stream::poll_fn(move |cx| {
            parts.poll_recv(cx).map(|part| part.inspect(|part| assert_ne!(*part, Ok("panic"))))
        });
        ([("cache-control", "max-age=600"), ("cache-tag", "t")], Body::from_stream(parts))
    };
    (Router::new().route("/", get(handler)).layer(layer), feeds)
}

/// Starts a request that reaches the handler, and checks that a first part arrives before the body ends.
async fn start(app: &Router, feeds: &mut mpsc::UnboundedReceiver<Feed>) -> (Body, Feed) {
    let mut body = open(app, request("GET /", &[])).await.into_body();
    let feed = feeds.try_recv().expect("the handler was called");
    pass(&feed, &mut body, "first").await;
    (body, feed)
}

async fn pass(feed: &Feed, body: &mut Body, part: &'static str) {
    feed.send(Ok(part)).unwrap();
    let frame = timeout(PATIENCE, body.frame()).await.unwrap().unwrap().unwrap();
    assert_eq!(frame.into_data().unwrap(), part);
}

/// Returns a node on which a request that waits for a whole load exceeds the patience of the test.
async fn patient_node() -> Node {
    let pages = NamespaceSettings::new("pages", "http:").load_within(5 * PATIENCE);
    NodeBuilder::local().namespace(pages).start().await.unwrap()
}

#[tokio::test]
async fn long_bodies_slow_handlers_and_a_stopped_cache_still_give_whole_responses() {
    let hasty = NamespaceSettings::new("hasty", "hasty:").load_within(Duration::from_millis(1));
    let node = NodeBuilder::local().namespace(hasty).start().await.unwrap();
    let slow = origin(&Arc::default()).layer(ResponseCacheLayer::with_prefix(&node.cache(), "hasty:"));
    assert_eq!(body(&slow, "/a", &[FRESH]).await, "1");

    let chunks = async || Body::from_stream(stream::iter(["ab", "cd", "ef"].map(Ok::<_, String>)));
    for (limit, status) in [(3, "rumour; fwd=miss"), (6, "rumour; hit")] {
        let layer =
            ResponseCacheLayer::new(&node.cache()).default_ttl(Duration::from_secs(60)).body_limit(limit);
        let (app, line) =
            (Router::new().route("/{limit}", get(chunks)).layer(layer), format!("GET /{limit}"));
        let [first, second] = [send(&app, &line, &[]).await, send(&app, &line, &[]).await];
        assert_eq!([first.body(), second.body()], ["abcdef"; 2]);
        assert_eq!(second.headers()["cache-status"], status);
    }
    node.stop().await.unwrap();
    assert_eq!(body(&slow, "/a", &[FRESH]).await, "2");
}

#[tokio::test]
async fn clients_get_each_part_at_once_and_the_whole_is_stored() {
    let node = patient_node().await;
    let (app, mut feeds) = streams(ResponseCacheLayer::new(&node.cache()));
    let (mut first, feed) = start(&app, &mut feeds).await;
    let _endless = start(&app, &mut feeds).await;
    pass(&feed, &mut first, ", last").await;
    drop(feed);
    assert!(first.frame().await.is_none());
    assert_eq!(body(&app, "/", &[]).await, "first, last");
}

#[tokio::test]
async fn stream_that_is_purged_while_it_runs_is_not_stored() {
    let node = patient_node().await;
    let (app, mut feeds) = streams(ResponseCacheLayer::new(&node.cache()));
    // The second request starts only once the first has given up its turn.
    let running = [start(&app, &mut feeds).await, start(&app, &mut feeds).await];
    node.cache().invalidate_tag("t").await.unwrap();
    for (mut body, feed) in running {
        drop(feed);
        assert!(body.frame().await.is_none());
    }
    drop(start(&app, &mut feeds).await);
}

#[tokio::test]
async fn broken_or_abandoned_stream_is_stopped_and_not_stored() {
    let node = patient_node().await;
    let (app, mut feeds) = streams(ResponseCacheLayer::new(&node.cache()));
    for last in [Err("broken"), Ok("panic")] {
        let (mut body, feed) = start(&app, &mut feeds).await;
        feed.send(last).unwrap();
        assert!(body.frame().await.unwrap().is_err(), "{last:?}");
    }
    let (body, feed) = start(&app, &mut feeds).await;
    drop(body);
    timeout(PATIENCE, feed.closed()).await.unwrap();
    drop(start(&app, &mut feeds).await);
}

#[tokio::test]
async fn endless_stream_continues_beyond_the_limits_of_size_and_time() {
    let hasty = NamespaceSettings::new("hasty", "hasty:").load_within(Duration::from_millis(20));
    let node = NodeBuilder::local().namespace(hasty).start().await.unwrap();
    for (prefix, limit) in [("hasty:", 1000), ("short:", 6)] {
        let (app, mut feeds) =
            streams(ResponseCacheLayer::with_prefix(&node.cache(), prefix).body_limit(limit));
        let (mut body, feed) = start(&app, &mut feeds).await;
        pass(&feed, &mut body, "second").await;
        eventually(async || node.cache().get(format!("{prefix}/ ")).await.unwrap().is_some()).await;
        pass(&feed, &mut body, "third").await;
        drop(feed);
        assert!(body.frame().await.is_none());
        drop(start(&app, &mut feeds).await);
    }
}

#[tokio::test]
async fn quick_requests_do_not_wait_for_a_long_poll_once_the_url_proved_uncacheable() {
    let (node, polling) = (patient_node().await, Arc::new(Notify::new()));
    let began = polling.clone();
    let handler = async move |request: Request| {
        if request.headers().contains_key("poll") {
            began.notify_one();
            std::future::pending::<()>().await;
        }
        ([("cache-control", "no-store")], "quick")
    };
    let app = Router::new().route("/", get(handler).post(async || ()));
    let app = app.layer(ResponseCacheLayer::new(&node.cache()));
    body(&app, "/", &[]).await;
    send(&app, "POST /", &[]).await;
    let ttl = node.cache().ttl("http:/ ").await.unwrap();
    assert!(matches!(ttl, Ttl::At(at_ms) if at_ms > node.engine().now_ms() + 60_000), "{ttl:?}");
    let quick = async {
        polling.notified().await;
        body(&app, "/", &[]).await
    };
    tokio::select! {
        _ = body(&app, "/", &[("poll", "")]) => unreachable!("the poll never ends"),
        quick = quick => assert_eq!(quick, "quick"),
    }
}
