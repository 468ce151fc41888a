//! Refuses HTTP requests beyond a quota.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Once};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::extract::ConnectInfo;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, Request, Response, StatusCode, header};
use futures_util::future::BoxFuture;
use tower_layer::Layer;
use tower_service::Service;

use crate::cache::rate_limiter::RateLimiter;
use crate::caching::rate_limits::Decision;

type Check = dyn Fn(&Parts) -> Decision + Send + Sync;

/// Answers requests beyond the quota of a [`RateLimiter`] with status 429 and `Retry-After`. All responses get
/// `RateLimit-Limit`, `RateLimit-Remaining` and `RateLimit-Reset`. Requires the feature `tower`.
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
    /// proxy, use [`new`](Self::new) with the header that the proxy sets.
    #[must_use]
    pub fn per_address(limiter: RateLimiter) -> Self {
        let warning = Once::new();
        Self::new(limiter, move |request| {
            let client = request.extensions.get::<ConnectInfo<SocketAddr>>();
            if client.is_none() {
                warning.call_once(|| {
                    tracing::warn!(
                        "all clients share one rate limit, because their addresses are unknown: serve the router \
                         with `into_make_service_with_connect_info::<SocketAddr>()`"
                    );
                });
            }
            client.map(|ConnectInfo(client)| network_of(client.ip()).octets())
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
            describe(decision, response.headers_mut());
            Ok(response)
        })
    }
}

fn describe(decision: Decision, headers: &mut HeaderMap) {
    let seconds = |time: Duration| time.as_secs() + u64::from(time.subsec_nanos() > 0);
    let figures = [
        (const { HeaderName::from_static("ratelimit-limit") }, decision.limit),
        (const { HeaderName::from_static("ratelimit-remaining") }, decision.remaining),
        (const { HeaderName::from_static("ratelimit-reset") }, seconds(decision.reset_after)),
    ];
    let retry = decision.retry_after.map(|time| (header::RETRY_AFTER, seconds(time)));
    headers.extend(figures.into_iter().chain(retry).map(|(name, figure)| (name, figure.into())));
}
