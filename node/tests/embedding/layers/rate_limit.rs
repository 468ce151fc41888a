//! The rate-limit layer, and the address of a client behind proxies.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::ConnectInfo;
use rumour::Node;
use rumour::layers::{RateLimitLayer, ResponseCacheLayer, TrustedProxies};
use rumour::rate_limit::Quota;

use super::client::{FRESH, Headers, open, origin, request, send};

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

fn layer(node: &Node, name: String, limit: u64) -> RateLimitLayer {
    RateLimitLayer::new(node.cache().rate_limiter(name, Quota::per_hour(limit)), |_| Some(""))
}

#[tokio::test]
async fn two_layers_describe_only_the_tighter_limit() {
    let node = Node::local().await.unwrap();
    for (inner, outer) in [(2, 9), (9, 2)] {
        let app = origin(&Arc::default()).layer(layer(&node, format!("inner {inner}"), inner)).layer(layer(
            &node,
            format!("outer {outer}"),
            outer,
        ));
        for (status, remaining, retries) in [(200, "1", 0), (200, "0", 0), (429, "0", 1)] {
            let response = send(&app, "GET /a", &[]).await;
            let all = |name| Vec::from_iter(response.headers().get_all(name));
            assert_eq!(response.status(), status);
            assert_eq!([all("ratelimit-limit"), all("ratelimit-remaining")], [["2"], [remaining]]);
            assert_eq!([all("ratelimit-reset").len(), all("retry-after").len()], [1, retries]);
        }
    }
}

#[tokio::test]
async fn cached_response_does_not_repeat_the_quota_of_its_first_client() {
    let node = Node::local().await.unwrap();
    let app = origin(&Arc::default())
        .layer(layer(&node, "web".into(), 5))
        .layer(ResponseCacheLayer::new(&node.cache()));
    for is_first in [true, false] {
        assert_eq!(
            send(&app, "GET /a", &[FRESH]).await.headers().contains_key("ratelimit-remaining"),
            is_first
        );
    }
}

fn sent_by(peer: &str, headers: Headers<'_>) -> axum::extract::Request {
    let mut request = request("GET /a", headers);
    request.extensions_mut().insert(ConnectInfo(SocketAddr::new(peer.parse().unwrap(), 4000)));
    request
}

#[test]
fn client_address_comes_only_from_trusted_proxies() {
    let proxies = TrustedProxies::new(["10.0.0.0/8", "::1"]).unwrap();
    let cases: [(&str, &[&str], &str); 8] = [
        ("192.0.2.1", &["198.51.100.1"], "192.0.2.1"),
        ("10.0.0.1", &[], "10.0.0.1"),
        ("10.0.0.1", &["198.51.100.1, 192.0.2.1"], "192.0.2.1"),
        ("10.0.0.1", &["198.51.100.1", "192.0.2.1:5000, 10.0.0.2"], "192.0.2.1"),
        ("::ffff:10.0.0.1", &["é, [2001:db8::1]:5000"], "2001:db8::1"),
        ("::1", &["2001:db8::1"], "2001:db8::1"),
        ("10.0.0.1", &["198.51.100.1, unknown"], "10.0.0.1"),
        ("10.0.0.1", &["198.51.100.1,"], "10.0.0.1"),
    ];
    for (peer, lines, client) in cases {
        let headers = Vec::from_iter(lines.iter().map(|line| ("x-forwarded-for", *line)));
        assert_eq!(
            proxies.client_address(&sent_by(peer, &headers).into_parts().0),
            client.parse().ok(),
            "{lines:?}"
        );
    }
    let headers =
        [("forwarded", "for=192.0.2.1, proto=https;For=\"[2001:db8::1]\""), ("x-forwarded-for", "192.0.2.2")];
    let proxies = proxies.header("forwarded".parse().unwrap());
    assert_eq!(proxies.client_address(&sent_by("::1", &headers).into_parts().0), "2001:db8::1".parse().ok());
    assert_eq!(proxies.client_address(&request("GET /", &headers).into_parts().0), None);
    assert!(TrustedProxies::new(["10.0.0.0/33"]).unwrap_err().to_string().contains("10.0.0.0/33"));
}

#[test]
fn quoted_host_cannot_supply_the_client_address() {
    let proxies = TrustedProxies::new(["10.0.0.1"]).unwrap().header("forwarded".parse().unwrap());
    for (line, client) in [
        (r#"for=192.0.2.1;host="a,for=198.51.100.1""#, "192.0.2.1"),
        (r#"host="a;for=198.51.100.1";for=192.0.2.1"#, "192.0.2.1"),
        (r#"for="198.51.100.1, for=192.0.2.1"#, "192.0.2.1"),
        (r#"for=192.0.2.1;host="a,for=198.51.100.1;\"""#, "10.0.0.1"),
    ] {
        let request = sent_by("10.0.0.1", &[("forwarded", line)]).into_parts().0;
        assert_eq!(proxies.client_address(&request), client.parse().ok(), "{line}");
    }
}

#[tokio::test]
async fn client_behind_a_proxy_cannot_invent_a_new_quota() {
    let node = Node::local().await.unwrap();
    let (limiter, proxies) =
        (node.cache().rate_limiter("web", Quota::per_hour(1)), TrustedProxies::new(["10.0.0.1"]));
    let app = origin(&Arc::default()).layer(RateLimitLayer::per_address_behind(limiter, proxies.unwrap()));
    for (reported, status) in [("192.0.2.1", 200), ("192.0.2.2", 200), ("192.0.2.3, 192.0.2.1", 429)] {
        assert_eq!(open(&app, sent_by("10.0.0.1", &[("x-forwarded-for", reported)])).await.status(), status);
    }
}
