//! The tower layers, the session store and the mounted admin routes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::HeaderName;
use axum::response::Response;
use axum::routing::{any, get};
use futures_util::future::join_all;
use http_body_util::BodyExt;
use rumour::admin::{AdminRoutes, AdminTokens};
use rumour::layers::{RateLimitLayer, ResponseCacheLayer};
use rumour::rate_limit::Quota;
use rumour::sessions::CacheStore;
use rumour::{ClusterKey, NamespaceSettings, Node, NodeBuilder};
use tower_service::Service;
use tower_sessions::session::{Id, Record};
use tower_sessions::{Session, SessionManagerLayer, SessionStore};

use super::cluster;

type Headers<'a> = &'a [(&'a str, &'a str)];

const FRESH: (&str, &str) = ("reply-cache-control", "max-age=60");

/// Responds with the number of its call, and with the request's headers `reply-NAME` as `NAME`.
fn origin(calls: &Arc<AtomicU32>) -> Router {
    let calls = calls.clone();
    let handler = async move |request: Request| {
        let mut response = Response::new(Body::from((calls.fetch_add(1, SeqCst) + 1).to_string()));
        for (name, value) in request.headers() {
            if let Some(name) = name.as_str().strip_prefix("reply-") {
                response.headers_mut().append(name.parse::<HeaderName>().unwrap(), value.clone());
            }
        }
        tokio::time::sleep(Duration::from_millis(30)).await;
        response
    };
    Router::new().route("/{name}", any(handler))
}

fn cached(node: &Node) -> Router {
    origin(&Arc::default()).layer(ResponseCacheLayer::new(&node.cache()))
}

async fn send(app: &Router, line: &str, headers: Headers<'_>) -> Response<String> {
    let (method, path) = line.split_once(' ').unwrap();
    let request = Request::builder().method(method).uri(path);
    let request =
        headers.iter().fold(request, |request, (name, value)| request.header(*name, value.as_bytes()));
    let (parts, body) = app.clone().call(request.body(Body::empty()).unwrap()).await.unwrap().into_parts();
    Response::from_parts(parts, String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap())
}

async fn body(app: &Router, path: &str, headers: Headers<'_>) -> String {
    send(app, &format!("GET {path}"), headers).await.into_body()
}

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
async fn two_layers_on_one_route_do_not_wait_for_each_other() {
    let node = Node::local().await.unwrap();
    let app = cached(&node).layer(ResponseCacheLayer::new(&node.cache()));
    assert_eq!([body(&app, "/a", &[FRESH]).await, body(&app, "/a", &[FRESH]).await], ["1"; 2]);
    assert_eq!(node.cache().namespace("http:").stats().loads, 1);
}

#[tokio::test]
async fn default_lifetime_spares_new_sessions_and_pragma_no_cache() {
    let node = Node::local().await.unwrap();
    let login = async |session: Session| session.insert("token", 1).await.unwrap();
    let app = origin(&Arc::default())
        .route("/login", get(login))
        .layer(ResponseCacheLayer::new(&node.cache()).default_ttl(Duration::from_secs(60)))
        .layer(SessionManagerLayer::new(CacheStore::new(&node.cache())));
    for line in ["GET /login", "GET /login", "GET /a", "GET /a"] {
        let headers = [("reply-pragma", "no-cache")];
        assert_eq!(send(&app, line, &headers).await.headers()["cache-status"], "rumour; fwd=miss", "{line}");
    }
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
async fn long_bodies_slow_handlers_and_a_stopped_cache_still_give_whole_responses() {
    let hasty = NamespaceSettings::new("hasty", "hasty:").load_within(Duration::from_millis(1));
    let node = NodeBuilder::local().namespace(hasty).start().await.unwrap();
    let slow = origin(&Arc::default()).layer(ResponseCacheLayer::with_prefix(&node.cache(), "hasty:"));
    assert_eq!(body(&slow, "/a", &[FRESH]).await, "1");

    let chunks =
        async || Body::from_stream(futures_util::stream::iter(["ab", "cd", "ef"].map(Ok::<_, String>)));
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
async fn requests_beyond_the_quota_are_told_when_to_retry() {
    let node = Node::local().await.unwrap();
    let limiter = node.cache().rate_limiter("web", Quota::per_hour(1));
    let app = origin(&Arc::default())
        .layer(RateLimitLayer::new(limiter, |request| request.headers.get("user").cloned()));
    for user in [&[("user", "ada")][..], &[("user", "bob")], &[]] {
        assert_eq!(send(&app, "GET /a", user).await.headers()["ratelimit-remaining"], "0");
        let refused = send(&app, "GET /a", user).await;
        assert_eq!((refused.status().as_u16(), refused.headers()["retry-after"].len()), (429, 4));
    }
}

#[tokio::test]
async fn sessions_are_shared_and_never_overwritten_by_a_new_one() {
    let nodes = cluster(2, 2, |node| node).await;
    let [here, there] = [0, 1].map(|node| CacheStore::new(&nodes[node].cache()));
    let expiry_date = time::OffsetDateTime::from_unix_timestamp(1 << 33).unwrap();
    let mut first =
        Record { id: Id::default(), data: [("user".to_owned(), "ada".into())].into(), expiry_date };
    let mut second = Record { data: [].into(), ..first.clone() };
    here.create(&mut first).await.unwrap();
    there.create(&mut second).await.unwrap();
    assert_eq!(there.load(&first.id).await.unwrap(), Some(first.clone()));
    there.delete(&first.id).await.unwrap();
    here.save(&Record { expiry_date: time::OffsetDateTime::UNIX_EPOCH, ..second }).await.unwrap();
    assert_eq!([here.load(&first.id).await.unwrap(), there.load(&second.id).await.unwrap()], [None, None]);
}

#[tokio::test]
async fn mounted_admin_routes_need_a_token_and_leave_other_paths_alone() {
    let (node, tokens) = (Node::local().await.unwrap(), AdminTokens::default());
    let admin = AdminRoutes::with_tokens(node.engine(), tokens.clone()).into_router();
    let app = Router::new().merge(AdminRoutes::monitoring(node.engine())).nest("/cache", admin);
    let status = async |line, token| send(&app, line, &[("authorization", token)]).await.status().as_u16();
    assert_eq!(status("GET /cache/api/v1/status", "").await, 401, "there are no tokens yet");
    tokens.set(&["all"], &["read"]);
    for (line, token, expected) in [
        ("GET /metrics", "", 200),
        ("GET /other", "", 404),
        ("GET /cache/index.html", "", 200),
        ("GET /cache/api/v1/overview", "Bearer read", 200),
        ("GET /cache/api/v1/conflicts", "Bearer read", 403),
        ("DELETE /cache/api/v1/locks", "Bearer read", 403),
    ] {
        assert_eq!(status(line, token).await, expected, "{line}");
    }
    assert_eq!(send(&app, "GET /cache", &[]).await.headers()["location"], "./cache/index.html");
}
