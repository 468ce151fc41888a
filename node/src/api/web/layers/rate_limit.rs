//! Refuses HTTP requests beyond a quota.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Once};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{HeaderName, Request, Response, StatusCode, header};
use futures_util::future::BoxFuture;
use tower_layer::Layer;
use tower_service::Service;

use super::proxies::TrustedProxies;
use crate::api::cache::rate_limiter::RateLimiter;
use crate::replica::rate_limits::Decision;

const LIMIT: HeaderName = HeaderName::from_static("ratelimit-limit");
const REMAINING: HeaderName = HeaderName::from_static("ratelimit-remaining");
const RESET: HeaderName = HeaderName::from_static("ratelimit-reset");

type Check = dyn Fn(&Parts) -> Decision + Send + Sync;

/// Answers requests beyond the quota of a [`RateLimiter`] with status 429 and `Retry-After`. All responses get
/// `RateLimit-Limit`, `RateLimit-Remaining` and `RateLimit-Reset`. With several layers, these describe the one that
/// refused the request, or else the one with the fewest requests left. Requires the feature `tower`.
///
/// ```
/// # fn example(limiter: rumour::rate_limit::RateLimiter) {
/// use rumour::layers::RateLimitLayer;
///
/// let per_key = RateLimitLayer::new(limiter, |request| request.headers.get("x-api-key").cloned());
/// let app: axum::Router = axum::Router::new().layer(per_key);
/// # }
/// ```
#[derive(Clone)]
pub struct RateLimitLayer(Arc<Check>);

impl RateLimitLayer {
    /// Limits the requests for each result of `key`. The requests for which it returns `None` share one quota.
    ///
    /// A client that can invent keys gets a new quota with each, so take the key from something that was verified.
    pub fn new<K: AsRef<[u8]>>(
        limiter: RateLimiter,
        key: impl Fn(&Parts) -> Option<K> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(move |request| limiter.check(key(request).as_ref().map_or(&[][..], AsRef::as_ref))))
    }

    /// Limits the requests from each IPv4 address and each IPv6 network of 64 bits. Serve the router with
    /// `into_make_service_with_connect_info::<SocketAddr>()`; otherwise all clients share one quota. Behind a
    /// proxy, use [`per_address_behind`](Self::per_address_behind).
    #[must_use]
    pub fn per_address(limiter: RateLimiter) -> Self {
        Self::per_address_behind(limiter, TrustedProxies::default())
    }

    /// Like [`per_address`](Self::per_address), with the client's address as trusted proxies report it.
    /// [`TrustedProxies`] has an example.
    #[must_use]
    pub fn per_address_behind(limiter: RateLimiter, proxies: TrustedProxies) -> Self {
        let warning = Once::new();
        Self::new(limiter, move |request| {
            let client = proxies.client_address(request);
            if client.is_none() {
                warning.call_once(|| {
                    tracing::warn!(
                        "all clients share one rate limit, because their addresses are unknown: serve the router \
                         with `into_make_service_with_connect_info::<SocketAddr>()`"
                    );
                });
            }
            client.map(|client| network_of(client).octets())
        })
    }
}

fn network_of(address: IpAddr) -> Ipv6Addr {
    match address.to_canonical() {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64),
    }
}

impl fmt::Debug for RateLimitLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RateLimitLayer").finish_non_exhaustive()
    }
}

impl<S> Layer<S> for RateLimitLayer {
    type Service = RateLimit<S>;

    fn layer(&self, inner: S) -> RateLimit<S> {
        RateLimit { inner, layer: self.clone() }
    }
}

/// The service that [`RateLimitLayer`] makes. Requires the feature `tower`.
#[derive(Debug, Clone)]
pub struct RateLimit<S> {
    inner: S,
    layer: RateLimitLayer,
}

impl<S, In, Out> Service<Request<In>> for RateLimit<S>
where
    S: Service<Request<In>, Response = Response<Out>, Future: Send + 'static>,
    Out: Default,
{
    type Response = Response<Out>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Out>, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<In>) -> Self::Future {
        let (parts, body) = request.into_parts();
        let decision = (self.layer.0)(&parts);
        let allowed = decision.is_allowed.then(|| self.inner.call(Request::from_parts(parts, body)));
        Box::pin(async move {
            let mut response = match allowed {
                Some(response) => response.await?,
                None => {
                    let mut refusal = Response::default();
                    *refusal.status_mut() = StatusCode::TOO_MANY_REQUESTS;
                    refusal
                }
            };
            describe(decision, &mut response);
            Ok(response)
        })
    }
}

/// Sets the headers of a decision, unless those of an inner limit matter more to the client.
fn describe<B>(decision: Decision, response: &mut Response<B>) {
    let seconds = |time: Duration| time.as_secs() + u64::from(time.subsec_nanos() > 0);
    let inner = |name| response.headers().get(name)?.to_str().ok()?.parse::<u64>().ok();
    let remaining = decision.remaining;
    let reset = seconds(decision.reset_after);
    let is_inner_tighter = inner(REMAINING).is_some_and(|left| {
        response.status() == StatusCode::TOO_MANY_REQUESTS
            || left < remaining
            || left == remaining && inner(RESET) > Some(reset)
    });
    if is_inner_tighter {
        return;
    }
    let retry = decision.retry_after.map(|time| (header::RETRY_AFTER, seconds(time)));
    for (name, figure) in
        [(LIMIT, decision.limit), (REMAINING, remaining), (RESET, reset)].into_iter().chain(retry)
    {
        response.headers_mut().insert(name, figure.into());
    }
}
