//! Purges of cached responses.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use rumour::layers::ResponseCacheLayer;
use rumour::{ClusterKey, Node};

use super::client::{FRESH, body, cached, send};
use crate::shared::embedded::{member, new_key};
use crate::{cluster, eventually};

#[tokio::test]
async fn variants_hosts_and_nested_routers_are_kept_apart_and_purged_together() {
    // The plain builder does not enable loading, so the layer has to.
    let node = Node::builder().name("a").cluster_key(ClusterKey::generate().unwrap()).listen("127.0.0.1:0");
    let node = node.start().await.unwrap();
    let inner = cached(&node);
    let app = Router::new().nest("/x", inner.clone()).nest("/y", inner);
    let all = async || {
        let mut bodies = Vec::new();
        for (path, language, host) in
            [("/x/a", "en", "h"), ("/x/a", "de", "h"), ("/x/a", "en", "i"), ("/y/a", "en", "h")]
        {
            let vary = [("reply-vary", "Accept-Language"), ("accept-language", language), ("host", host)];
            bodies.push(body(&app, path, &[&vary[..], &[FRESH, ("reply-cache-tag", "t, u")]].concat()).await);
        }
        bodies.join(" ")
    };
    assert_eq!([all().await, all().await], ["1 2 3 4"; 2]);
    node.cache().invalidate_tag("u").await.unwrap();
    // A load right after an invalidation, in the same millisecond, is not kept.
    tokio::time::sleep(Duration::from_millis(5)).await;
    assert_eq!(all().await, "5 6 7 8");
    send(&app, "POST /x/a", &[("host", "h")]).await;
    assert_eq!(all().await, "10 11 7 8");
}

#[tokio::test]
async fn change_at_one_replica_is_seen_at_once_at_another() {
    change_at_first_and_read_at_second(&cluster(2, 2, |node| node).await).await;
}

#[tokio::test]
async fn change_at_one_worker_is_seen_at_once_at_another() {
    let key = new_key();
    let server = Box::pin(member(Node::builder(), "server", &key, None).start()).await.unwrap();
    // The layer enables loading for its keys.
    let _layer = ResponseCacheLayer::new(&server.cache());
    let mut workers = Vec::new();
    for name in ["a", "b"] {
        let worker = member(Node::builder().own_nothing(), name, &key, [&server]);
        workers.push(Box::pin(worker.start()).await.unwrap());
    }
    // A message arrives only once the workers are connected to each other.
    let _greetings = workers[1].cache().subscribe(["greetings"]);
    eventually(async || workers[0].cache().publish("greetings", "hello").await.unwrap() == 1).await;
    change_at_first_and_read_at_second(&workers).await;
}

async fn change_at_first_and_read_at_second(nodes: &[Node]) {
    let version = Arc::new(AtomicU32::new(0));
    let [here, there] = [0, 1].map(|node| {
        let (read, written) = (version.clone(), version.clone());
        let page = get(async move || ([("cache-control", "max-age=600")], read.load(SeqCst).to_string()));
        let route = page.post(async move || _ = written.fetch_add(1, SeqCst));
        Router::new().route("/", route).layer(ResponseCacheLayer::new(&nodes[node].cache()))
    });
    for expected in 1..=10 {
        eventually(async || {
            body(&there, "/", &[]).await;
            nodes[1].cache().get("http:/ ").await.unwrap().is_some()
        })
        .await;
        send(&here, "POST /", &[]).await;
        assert_eq!(body(&there, "/", &[]).await, expected.to_string());
    }
}

#[tokio::test]
async fn change_purges_every_spelling_of_its_url_and_the_locations_on_its_host() {
    let node = Node::local().await.unwrap();
    let app = cached(&node);
    for (line, header, is_purged) in [
        ("PUT /a?q", ("reply-status", "204"), true),
        ("PUT /a?q", ("reply-status", "500"), false),
        ("POST /b", ("reply-location", "/a?q#top"), true),
        ("POST /b", ("reply-content-location", "x/../a?q"), true),
        ("POST /a", ("reply-location", "?q"), true),
        ("POST /b", ("reply-location", "https://shop.example/a?q"), true),
        ("POST /b", ("reply-location", "//other.example/a?q"), false),
    ] {
        let is_hit = async || {
            send(&app, "GET https://shop.example/a?q", &[FRESH]).await.headers()["cache-status"]
                == "rumour; hit"
        };
        eventually(&is_hit).await;
        send(&app, line, &[("host", "SHOP.example:80"), header]).await;
        assert_eq!(is_hit().await, !is_purged, "{line} {header:?}");
    }
}
