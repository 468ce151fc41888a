//! Caches HTTP responses.
//!
//! The key of a URL holds the first response that was loaded for it. If that response varies with request headers,
//! each other variant has its own key. Every response is stored by a load, so a purge during its computation wins.
//! A response stays after its expiry for as long as it can be revalidated or served stale.

mod answer;
mod claim;
mod directives;
mod exchange;
mod fields;
mod key;
mod recording;
mod revalidation;
mod rules;
mod stored;

use std::any::Any;
use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::BoxError;
use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderName, Request, Response, Version, header};
use bytes::Bytes;
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use http_body::Body as _;
use tower_layer::Layer;
use tower_service::Service;

use crate::api::cache::Cache;
use exchange::{Handler, Shared};
use rules::Rules;

/// Unless their namespace has a limit, responses take one part in this many of the node's memory limit.
const MEMORY_SHARE: u64 = 4;

/// Caches the responses to `GET` for all replicas of a service, by the rules of HTTP for a shared cache. Requires
/// the feature `tower`. The [module's page](super) has an example.
///
/// - A response is stored if its `Cache-Control` or `Expires` gives it a lifetime, and separately for the request
///   headers that its `Vary` names. Concurrent requests on all replicas wait for one call of the handler. The client
///   receives each part of a body at once.
/// - A response with `private`, `no-store`, `Set-Cookie` or a malformed `Cache-Control` or `Vary` is never shared.
///   Requests with a body, `Authorization`, `Proxy-Authorization`, `Cookie` or `X-Api-Key` bypass the cache.
/// - An expired response is revalidated by its `ETag` or `Last-Modified`, and served stale as far as its
///   `stale-while-revalidate` and `stale-if-error` allow.
/// - The header `Cache-Tag: a, b` attaches up to 15 tags for [`Cache::invalidate_tag`]. Clients do not see it. A
///   successful `POST`, `PUT`, `PATCH` or `DELETE` through the layer purges its own URL, and waits up to a second
///   until the connected replicas have done so too.
/// - While the cache is unavailable, requests go to the handler. `Cache-Status` tells what happened.
///
/// A response is stored only if it is complete within the namespace's `load_within` and its client has stayed.
/// Concurrent requests wait at most 250 ms for a body after its headers, and not at all once a response for the URL
/// could not be shared. A response with `no-cache` or `max-age=0` and an `ETag` is revalidated for each request.
/// `CDN-Cache-Control` can shorten a lifetime, and a request's `max-stale` is ignored.
#[derive(Clone)]
pub struct ResponseCacheLayer(Arc<Shared>);

impl ResponseCacheLayer {
    /// Creates a layer whose keys begin with `http:`.
    #[must_use]
    pub fn new(cache: &Cache) -> Self {
        Self::with_prefix(cache, "http:")
    }

    /// Creates a layer whose keys are `prefix`, the path, the query and the host.
    ///
    /// The keys need loading and, on a node with a memory limit, a limit of their own. If their namespace lacks
    /// either, it is set now, in a namespace that is named like the prefix. The default limit is a quarter of the
    /// node's.
    #[must_use]
    pub fn with_prefix(cache: &Cache, prefix: impl Into<String>) -> Self {
        let prefix = prefix.into();
        let engine = cache.engine();
        let prepared =
            engine.enable_loading(&prefix, &prefix).and_then(|()| engine.limit_share(&prefix, MEMORY_SHARE));
        if let Err(error) = prepared {
            tracing::error!(prefix, %error, "the namespace for responses cannot be set up under this prefix");
        }
        let credentials = [header::AUTHORIZATION, header::PROXY_AUTHORIZATION, header::COOKIE];
        let credentials = credentials.into_iter().chain([HeaderName::from_static("x-api-key")]).collect();
        let rules = Rules { prefix, credentials, default_ttl: None, body_bytes_limit: 1 << 20 };
        Self(Arc::new(Shared { cache: cache.clone(), rules, revalidating: Arc::default() }))
    }

    /// Caches responses with status 200 that state no lifetime for `ttl`, in whole seconds. By default they are not
    /// cached.
    ///
    /// ```
    /// # fn example(cache: &rumour::Cache) {
    /// use std::time::Duration;
    /// use axum::http::HeaderName;
    ///
    /// let layer = rumour::layers::ResponseCacheLayer::new(cache)
    ///     .default_ttl(Duration::from_secs(10))
    ///     .body_limit(4 << 20)
    ///     .credential_header(HeaderName::from_static("x-user"))
    ///     .ignore_cookies();
    /// # }
    /// ```
    #[must_use]
    pub fn default_ttl(self, ttl: Duration) -> Self {
        self.change(|rules| rules.default_ttl = Some(ttl).filter(|ttl| !ttl.is_zero()))
    }

    /// Sets the size in bytes above which a body is not stored. Default 1 MiB.
    #[must_use]
    pub fn body_limit(self, bytes: usize) -> Self {
        self.change(|rules| rules.body_bytes_limit = bytes)
    }

    /// Makes requests with this header bypass the cache, because it identifies a user.
    #[must_use]
    pub fn credential_header(self, name: HeaderName) -> Self {
        self.change(|rules| rules.credentials.push(name))
    }

    /// Also uses the cache for requests with cookies. Only do this for routes whose responses do not depend on them.
    #[must_use]
    pub fn ignore_cookies(self) -> Self {
        self.change(|rules| rules.credentials.retain(|name| name != header::COOKIE))
    }

    fn change(mut self, change: impl FnOnce(&mut Rules)) -> Self {
        change(&mut Arc::make_mut(&mut self.0).rules);
        self
    }
}

impl fmt::Debug for ResponseCacheLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ResponseCacheLayer").field(&self.0.rules).finish()
    }
}

impl<S> Layer<S> for ResponseCacheLayer {
    type Service = ResponseCache<S>;

    fn layer(&self, inner: S) -> ResponseCache<S> {
        ResponseCache { inner, layer: self.clone() }
    }
}

/// The service that [`ResponseCacheLayer`] makes. Requires the feature `tower`.
#[derive(Debug, Clone)]
pub struct ResponseCache<S> {
    inner: S,
    layer: ResponseCacheLayer,
}

impl<S, In, Out> Service<Request<In>> for ResponseCache<S>
where
    S: Service<Request<In>, Response = Response<Out>, Future: Send, Error: Send> + Clone + Send + 'static,
    In: Send + 'static,
    Out: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<In>) -> Self::Future {
        // The service that was polled is the one that is ready.
        let spare = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, spare);
        let shared = self.layer.0.clone();
        let (request, body) = request.into_parts();
        let has_body = has_body(&request, &body);
        let handler: Handler<S::Error> = Box::new(move |request| {
            Box::pin(
                inner.call(Request::from_parts(request, body)).map_ok(|response| response.map(Body::new)),
            )
        });
        Box::pin(shared.respond(request, has_body, handler))
    }
}

/// Returns whether a request has a body, on which its response may depend.
fn has_body(request: &Parts, body: &dyn Any) -> bool {
    let is_declared = request.headers.contains_key(header::TRANSFER_ENCODING)
        || request.headers.get_all(header::CONTENT_LENGTH).iter().any(|length| length != "0");
    // Since HTTP/2, no header needs to declare a body.
    let may_follow = |body: &Body| {
        request.version >= Version::HTTP_2 && !body.is_end_stream() && body.size_hint().upper() != Some(0)
    };
    is_declared
        || body.downcast_ref::<Body>().is_some_and(|body| body.size_hint().lower() > 0 || may_follow(body))
}
