//! Which responses the response cache shares, under which key, and in how much memory.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::Version;
use axum::routing::get;
use futures_util::future::join_all;
use rumour::layers::ResponseCacheLayer;
use rumour::{NamespaceSettings, Node, NodeBuilder};
use rumour_transport::codec;

use super::client::{FRESH, Headers, body, cached, open, origin, read, request, send};
use crate::{cluster, eventually};

#[tokio::test]
async fn concurrent_requests_at_two_replicas_call_the_handler_once() {
    let (nodes, calls) = (cluster(2, 2, |node| node).await, Arc::default());
    let apps = [0, 1].map(|node| origin(&calls).layer(ResponseCacheLayer::new(&nodes[node].cache())));
    assert_eq!(join_all((0..20).map(|number| body(&apps[number % 2], "/a", &[FRESH]))).await, ["1"; 20]);
}

#[tokio::test]
async fn private_responses_reach_nobody_else_not_even_concurrent_requests() {
    let node = Node::local().await.unwrap();
    let app = cached(&node);
    let public = ("reply-cache-control", "public, max-age=60");
    let cases: [Headers<'_>; 11] = [
        &[],
        &[("reply-cache-control", "max-age=60, Private")],
        &[FRESH, ("reply-cache-control", "private, é")],
        &[FRESH, ("reply-cache-control", "no-store")],
        &[FRESH, ("reply-cache-control", "no-cache")],
        &[FRESH, ("reply-vary", "accept, *")],
        &[FRESH, ("reply-age", "60")],
        &[FRESH, ("cache-control", "No-Store")],
        &[public, ("reply-set-cookie", "id=1")],
        &[public, ("authorization", "Bearer ada")],
        &[public, ("cookie", "id=1")],
    ];
    for (number, headers) in cases.into_iter().enumerate() {
        let path = format!("/{number}");
        let mut bodies = join_all([0; 3].map(|_| body(&app, &path, headers))).await;
        bodies.push(body(&app, &path, &[FRESH]).await);
        assert_eq!(std::collections::BTreeSet::from_iter(bodies).len(), 4, "{headers:?}");
    }
}

#[tokio::test]
async fn two_layers_on_one_route_do_not_wait_for_each_other() {
    let node = Node::local().await.unwrap();
    let app = cached(&node).layer(ResponseCacheLayer::new(&node.cache()));
    assert_eq!([body(&app, "/a", &[FRESH]).await, body(&app, "/a", &[FRESH]).await], ["1"; 2]);
    assert_eq!(node.cache().namespace("http:").stats().loads, 1);
}

#[tokio::test]
async fn hits_honour_the_request() {
    let node = Node::local().await.unwrap();
    let app = cached(&node);
    assert_eq!(send(&app, "GET /a", &[("cache-control", "only-if-cached")]).await.status(), 504);
    body(&app, "/a", &[FRESH, ("reply-etag", "\"v\""), ("reply-age", "10"), ("reply-cache-tag", "t")]).await;
    let hit = send(&app, "HEAD /a", &[]).await;
    assert_eq!((hit.body().len(), &hit.headers()["cache-status"]), (0, &"rumour; hit".parse().unwrap()));
    assert!(hit.headers()["age"].len() == 2 && !hit.headers().contains_key("cache-tag"));
    assert_eq!(send(&app, "GET /a", &[("if-none-match", "\"u\", W/\"v\"")]).await.status(), 304);
    for (directive, expected) in
        [("max-age=50", "1"), ("max-age=5", "2"), ("No-Cache", "3"), ("min-fresh=55", "4")]
    {
        assert_eq!(body(&app, "/a", &[("cache-control", directive)]).await, expected, "{directive}");
    }
}

#[tokio::test]
async fn headers_that_are_not_understood_prevent_storing() {
    let node = Node::local().await.unwrap();
    let layer = ResponseCacheLayer::new(&node.cache()).default_ttl(Duration::from_secs(60));
    let app = origin(&Arc::default()).layer(layer);
    let cases = [
        ("reply-cache-control", "private; max-age=0"),
        ("reply-cache-control", "max-age=60 private"),
        ("reply-cache-control", "no_store"),
        ("reply-vary", "accept; x-user"),
        ("reply-expires", "0"),
        ("reply-age", "7200, 0"),
    ];
    for (number, header) in cases.into_iter().enumerate() {
        let path = format!("/{number}");
        assert_ne!(body(&app, &path, &[header]).await, body(&app, &path, &[]).await, "{header:?}");
    }
}

#[tokio::test]
async fn spellings_of_one_url_share_a_key_and_other_urls_do_not() {
    let node = Node::local().await.unwrap();
    let app = cached(&node);
    let cases: [(&str, Headers<'_>, &str); 13] = [
        ("/a", &[("host", "shop.example")], "1"),
        ("/a", &[("host", "SHOP.example")], "1"),
        ("/a", &[("host", "shop.example:80")], "1"),
        ("http://Shop.example:80/a", &[("host", "shop.example:")], "1"),
        ("/a", &[("host", "shop.example"), ("forwarded", "for=192.0.2.1")], "1"),
        ("https://shop.example/a", &[], "2"),
        ("https://shop.example:443/a", &[], "2"),
        ("https://shop.example:80/a", &[], "3"),
        ("/a", &[("host", "shop.example:8080")], "4"),
        ("/a", &[("host", "shop.example"), ("x-forwarded-host", "other.example")], "5"),
        ("/a", &[("host", "shop.example"), ("forwarded", "for=192.0.2.1;proto=https")], "6"),
        ("/a", &[("host", "shop.example"), ("host", "other.example")], "7"),
        ("/%61", &[("host", "shop.example")], "8"),
    ];
    for (url, headers, expected) in cases {
        assert_eq!(body(&app, url, &[headers, &[FRESH]].concat()).await, expected, "{url} {headers:?}");
    }
    node.cache().invalidate_prefix("http:/a").await.unwrap();
    assert_eq!(body(&app, "https://shop.example/a", &[]).await, "9");
    assert_eq!(body(&app, "/a", &[("host", "SHOP.example")]).await, "10");
}

#[tokio::test]
async fn requests_with_a_body_bypass_the_cache() {
    let node = Node::local().await.unwrap();
    let app = cached(&node);
    assert_eq!(body(&app, "/a", &[FRESH]).await, "1");
    assert_eq!(body(&app, "/a", &[FRESH, ("content-length", "1")]).await, "2");
    assert_eq!(body(&app, "/a", &[FRESH, ("transfer-encoding", "chunked")]).await, "3");
    let undeclared = Body::from_stream(futures_util::stream::iter([Ok::<_, String>("query")]));
    for (sent, expected) in [("query".into(), "4"), (undeclared, "5"), (Body::empty(), "1")] {
        let mut request = request("GET /a", &[FRESH]);
        (*request.body_mut(), *request.version_mut()) = (sent, Version::HTTP_2);
        assert_eq!(read(open(&app, request).await).await.body(), expected);
    }
}

#[tokio::test]
async fn hits_keep_the_date_and_answer_ranges_and_dates() {
    let node = Node::local().await.unwrap();
    let date = "Wed, 01 Jan 2020 00:00:00 GMT";
    let page = async move || ([("cache-control", "max-age=2000000000"), ("date", date)], "0123456789");
    let app = Router::new().route("/", get(page)).layer(ResponseCacheLayer::new(&node.cache()));
    body(&app, "/", &[]).await;
    for (header, status, expected) in [
        (("range", "bytes=2-4"), 206, "234"),
        (("range", "bytes=8-99999999999999999999"), 206, "89"),
        (("range", "bytes=-3"), 206, "789"),
        (("if-modified-since", "Thursday, 02-Jan-20 00:00:00 GMT"), 304, ""),
        (("if-modified-since", "Tue, 31 Dec 2019 00:00:00 GMT"), 200, "0123456789"),
    ] {
        let hit = send(&app, "GET /", &[header]).await;
        assert_eq!((hit.status().as_u16(), &hit.body()[..]), (status, expected));
        assert_eq!([&hit.headers()["cache-status"], &hit.headers()["date"]], ["rumour; hit", date]);
    }
    assert_eq!(
        send(&app, "GET /", &[("range", "bytes=7-")]).await.headers()["content-range"],
        "bytes 7-9/10"
    );
    for range in ["bytes=10-", "bytes=-0", "bytes=5-2", "bytes=0-1,4-5", "lines=1-2"] {
        assert_eq!(
            send(&app, "GET /", &[("range", range)]).await.headers()["cache-status"],
            "rumour; fwd=miss"
        );
    }
}

#[tokio::test]
async fn stored_responses_have_the_format_of_0_3_0() {
    /// When it was made and expires, the variant, the status and the headers.
    type Head = (u64, u64, Option<[u8; 16]>, u16, Vec<(String, Vec<u8>)>);
    let node = Node::local().await.unwrap();
    let (app, cache) = (cached(&node), node.cache());
    let hash = ring::digest::digest(&ring::digest::SHA256, b"\naccept-language\ren-US, de");
    let vary = vec![("vary".to_owned(), b"Accept-Language".to_vec())];
    let head: Head = (1_577_836_800_000, 1 << 50, hash.as_ref().first_chunk().copied(), 200, vary);
    let mut value = b"\xffH\x01".to_vec();
    codec::encode_onto(&mut value, &head).unwrap();
    cache.set("http:/old h", [&value[..], b"old"].concat()).await.unwrap();
    let hit = send(&app, "GET /old", &[("host", "h"), ("accept-language", "en-US, de")]).await;
    assert!(hit.body() == "old" && hit.headers()["date"] == "Wed, 01 Jan 2020 00:00:00 GMT");

    // The older version knows nothing of revalidation, so it must see that this response is not fresh.
    body(&app, "/new", &[("host", "h"), ("reply-cache-control", "no-cache"), ("reply-etag", "\"v\"")]).await;
    let value = cache.get("http:/new h").await.unwrap().unwrap();
    let mut rest = value.strip_prefix(b"\xffH\x01").unwrap();
    let (_, expires_ms, _, status, _): Head = codec::decode_next(&mut rest).unwrap();
    assert_eq!((expires_ms, status, rest), (0, 200, &b"1"[..]));
}

#[tokio::test]
async fn pages_keep_to_their_share_of_the_memory_and_evict_nothing_else() {
    let default = NamespaceSettings::new("default", "").load_within(Duration::from_secs(5));
    let node = NodeBuilder::local().max_memory(16 << 20).namespace(default).start().await.unwrap();
    let (cache, page) = (node.cache(), async || ([("cache-control", "max-age=600")], "x".repeat(100_000)));
    let app = Router::new().route("/{name}", get(page)).layer(ResponseCacheLayer::new(&cache));
    let mut hits = 0;
    for number in 0..500 {
        for _ in 0..3 {
            let response = open(&app, request(&format!("GET /{number}"), &[])).await;
            hits += usize::from(response.headers()["cache-status"] == "rumour; hit");
        }
        if number >= 400 {
            cache.set(format!("session:{number}"), vec![0; 200]).await.unwrap();
        }
    }
    eventually(async || node.status().memory.used_bytes < 5 << 20).await;
    let sessions = cache.get_many((400..500).map(|number| format!("session:{number}"))).await.unwrap();
    assert!(sessions.iter().all(Option::is_some) && hits >= 60, "{hits} hits");
    assert_eq!(&*cache.namespace("http:").name(), "http:");
    assert!(node.status().rate_limits.is_none_or(|status| status.allowed + status.refused == 0));
}
