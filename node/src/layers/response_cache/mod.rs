//! Caches HTTP responses.
//!
//! The key of a URL holds the first response that was loaded for it. If that response varies with request headers,
//! each other variant has its own key. Every response is stored by a load, so each is computed once in the cluster,
//! and a purge during the computation wins.

mod buffer;
mod rules;
mod stored;

use std::convert::Infallible;
use std::fmt;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::BoxError;
use axum::body::Body;
use axum::extract::OriginalUri;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use bytes::Bytes;
use futures_util::TryFutureExt;
use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use rumour_crdt::TAGS_LIMIT;
use tower_layer::Layer;
use tower_service::Service;

use crate::cache::{Cache, Loaded};
use buffer::buffer;
use rules::Rules;
use stored::{Stored, UNSHARED};

const CACHE_TAG: HeaderName = HeaderName::from_static("cache-tag");
const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");
const HIT: &str = "rumour; hit";
const MISS: &str = "rumour; fwd=miss";
const BYPASS: &str = "rumour; fwd=bypass";
/// How long requests for a URL do not wait for each other after its response could not be shared.
const UNSHARED_FOR: Duration = Duration::from_secs(10);

/// Caches the responses to `GET` for all replicas of a service, by the rules of HTTP for a shared cache. Requires
/// the feature `tower`. The [module's page](super) has an example.
///
/// - A response is stored if its `Cache-Control` or `Expires` gives it a lifetime, and separately for the request
///   headers that its `Vary` names. Concurrent requests on all replicas wait for one call of the handler.
/// - A response with `private`, `no-store`, `no-cache` or `Set-Cookie` is never shared. Requests with
///   `Authorization`, `Proxy-Authorization`, `Cookie` or `X-Api-Key` bypass the cache.
/// - The header `Cache-Tag: a, b` attaches up to 15 tags for [`Cache::invalidate_tag`]. Clients do not see it. A
///   successful `POST`, `PUT`, `PATCH` or `DELETE` through the layer purges its own URL.
/// - While the cache is unavailable, requests go to the handler. `Cache-Status` tells what happened.
#[derive(Clone)]
pub struct ResponseCacheLayer(Arc<Shared>);

#[derive(Clone)]
struct Shared {
    cache: Cache,
    rules: Rules,
}

impl ResponseCacheLayer {
    /// Creates a layer whose keys begin with `http:`.
    #[must_use]
    pub fn new(cache: &Cache) -> Self {
        Self::with_prefix(cache, "http:")
    }

    /// Creates a layer whose keys are `prefix`, the path, the query and the host. If loading is not enabled for
    /// these keys, it is enabled now, in a namespace that is named like the prefix.
    #[must_use]
    pub fn with_prefix(cache: &Cache, prefix: impl Into<String>) -> Self {
        let prefix = prefix.into();
        if let Err(error) = cache.engine().enable_loading(&prefix, &prefix) {
            tracing::error!(prefix, %error, "responses cannot be cached under this prefix");
        }
        let credentials = [header::AUTHORIZATION, header::PROXY_AUTHORIZATION, header::COOKIE];
        let credentials = credentials.into_iter().chain([HeaderName::from_static("x-api-key")]).collect();
        let rules = Rules { prefix, credentials, default_ttl: None, body_bytes_limit: 1 << 20 };
        Self(Arc::new(Shared { cache: cache.clone(), rules }))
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

    /// Sets the size in bytes above which a body is streamed to its client and not stored. Default 1 MiB.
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
        let (mut inner, shared) = (std::mem::replace(&mut self.inner, spare), self.layer.0.clone());
        let origin = move |request| inner.call(request).map_ok(|response| response.map(Body::new));
        Box::pin(async move { shared.respond(request, origin).await })
    }
}

/// Marks a request whose response a layer is loading. Another layer within it would wait for that same load.
#[derive(Clone)]
struct Loading;

/// The result of calling the handler.
struct Computed {
    response: Response<Body>,
    /// What the cache keeps, and what waiting requests receive.
    loaded: Loaded,
    is_shared: bool,
}

impl Shared {
    async fn respond<In, E, F: Future<Output = Result<Response<Body>, E>>>(
        &self,
        request: Request<In>,
        origin: impl FnOnce(Request<In>) -> F,
    ) -> Result<Response<Body>, E> {
        if request.extensions().get::<Loading>().is_some() {
            return origin(request).await;
        }
        let (url, method) = (self.key_of(&request), request.method().clone());
        if !self.rules.admits(&method, request.headers()) {
            let response = origin(request).await?;
            if !method.is_safe() && (response.status().is_success() || response.status().is_redirection()) {
                // The change has been made, so its response stands even if the purge fails.
                let _ = self.cache.invalidate_tag(&url).await;
            }
            return Ok(finish(response, BYPASS));
        }
        if let Some(response) = self.look_up(&url, &method, request.headers()).await {
            self.cache.engine().count_lookup(&url, true);
            return Ok(finish(response, HIT));
        }
        if rules::has_directive(request.headers(), "only-if-cached") {
            let mut response = Response::default();
            *response.status_mut() = StatusCode::GATEWAY_TIMEOUT;
            return Ok(finish(response, MISS));
        }
        if method == Method::HEAD {
            return Ok(finish(origin(request).await?, MISS));
        }
        // Boxing keeps the future of a hit small.
        Box::pin(self.load(url, request, origin)).await
    }

    /// A path has no spaces, so no choice of the host gives the key of another path.
    fn key_of<In>(&self, request: &Request<In>) -> Bytes {
        // A nested router sees only the end of the path.
        let uri = request.extensions().get().map_or(request.uri(), |OriginalUri(uri)| uri);
        let path = uri.path_and_query().map_or("", |path| path.as_str());
        let header = request.headers().get(header::HOST).map_or(&[][..], HeaderValue::as_bytes);
        // A handler may use either host, so both are part of the key if they differ.
        let authority = uri.authority().map_or(&[][..], |authority| authority.as_str().as_bytes());
        let hosts: [&[u8]; 3] = match authority.is_empty() || header.is_empty() || authority == header {
            true => [authority.max(header), b"", b""],
            false => [authority, b"\r", header],
        };
        [self.rules.prefix.as_bytes(), path.as_bytes(), b" ", hosts[0], hosts[1], hosts[2]].concat().into()
    }

    /// Returns the cached answer to a request, without waiting for a load.
    async fn look_up(&self, url: &[u8], method: &Method, request: &HeaderMap) -> Option<Response<Body>> {
        let mut stored = Stored::decode(&self.cache.cached(url).await.ok()??)?;
        if let Some(variant) = stored.other_variant(request) {
            stored = Stored::decode(&self.cache.cached(&key_of_variant(url, variant)).await.ok()??)?;
            stored.other_variant(request).is_none().then_some(())?;
        }
        stored.answer(method, request, self.cache.engine().now_ms())
    }

    /// Answers a request with the result of a load, which is its own or that of a concurrent request.
    async fn load<In, E, F: Future<Output = Result<Response<Body>, E>>>(
        &self,
        url: Bytes,
        mut request: Request<In>,
        origin: impl FnOnce(Request<In>) -> F,
    ) -> Result<Response<Body>, E> {
        let headers = request.headers().clone();
        request.extensions_mut().insert(Loading);
        let has_changed_session = session_watch(&request);
        // The call lives outside the load, so a handler that exceeds the load's time limit still answers its client.
        let mut call = pin!(maybe_done(async {
            let response = origin(request).await?;
            Ok(self.examine(&url, &headers, response, has_changed_session()).await)
        }));
        let (mut key, mut was_called, mut was_unshared) = (url.clone(), false, false);
        for _ in 0..2 {
            let (pending, called) = (call.as_mut(), &mut was_called);
            let load = move || {
                *called = true;
                loaded_by(pending)
            };
            let Ok(Some(value)) = self.cache.get_with(key.clone(), load).await else { break };
            was_unshared = !was_called && value == UNSHARED;
            let Some(stored) = Stored::decode(&value).filter(|_| !was_called) else { break };
            if let Some(variant) = stored.other_variant(&headers) {
                key = key_of_variant(&url, variant);
                continue;
            }
            match stored.answer(&Method::GET, &headers, self.cache.engine().now_ms()) {
                Some(response) => return Ok(finish(response, HIT)),
                None => break,
            }
        }
        call.as_mut().await;
        let computed = call.take_output().unwrap_or_else(|| unreachable!("the call has just completed"))?;
        if was_unshared && computed.is_shared {
            // If this fails, the marker expires.
            let _ = self.cache.delete(key).await;
        }
        Ok(finish(computed.response, MISS))
    }

    /// Decides what the cache keeps of a response to a request with these headers.
    async fn examine(
        &self,
        url: &[u8],
        request: &HeaderMap,
        response: Response<Body>,
        is_personal: bool,
    ) -> Computed {
        let (parts, body) = response.into_parts();
        let now_ms = self.cache.engine().now_ms();
        let tags = Vec::from_iter(rules::list(&parts.headers, CACHE_TAG).chain([url]));
        let freshness = self.rules.freshness(parts.status, &parts.headers, now_ms);
        let (body, loaded) = match freshness.filter(|_| !is_personal && tags.len() <= TAGS_LIMIT) {
            None => (body, None),
            Some(freshness) => match buffer(body, self.rules.body_bytes_limit).await {
                Err(body) => (body, None),
                Ok(body) => {
                    let stored =
                        stored::encode(request, (parts.status, &parts.headers, &body), freshness, now_ms);
                    (
                        body.into(),
                        stored.map(|stored| Loaded::from(stored).ttl(freshness.time_left).tags(&tags)),
                    )
                }
            },
        };
        let is_shared = loaded.is_some();
        // These say nothing about the next response.
        let is_passing = parts.status.is_server_error()
            || matches!(parts.status, StatusCode::NOT_MODIFIED | StatusCode::TOO_MANY_REQUESTS);
        let marker = Loaded::from(UNSHARED).ttl(UNSHARED_FOR);
        let loaded = loaded.unwrap_or(if is_passing { marker.unkept() } else { marker });
        Computed { response: Response::from_parts(parts, body), loaded, is_shared }
    }
}

/// Runs a call of the handler as a load, and leaves its response in `call`. After a failure, the waiting requests
/// call the handler themselves.
async fn loaded_by<E>(
    mut call: Pin<&mut MaybeDone<impl Future<Output = Result<Computed, E>>>>,
) -> Result<Loaded, Infallible> {
    call.as_mut().await;
    Ok(match call.output_mut() {
        Some(Ok(computed)) => computed.loaded.clone(),
        _ => Loaded::from(UNSHARED).unkept(),
    })
}

/// Returns a test of whether the handler has changed the request's session. A session layer outside this one sets
/// its cookie only after the response has been stored.
#[cfg(feature = "sessions")]
fn session_watch<In>(request: &Request<In>) -> impl Fn() -> bool + use<In> {
    let session = request.extensions().get::<tower_sessions_core::Session>().cloned();
    move || session.as_ref().is_some_and(tower_sessions_core::Session::is_modified)
}

#[cfg(not(feature = "sessions"))]
fn session_watch<In>(_: &Request<In>) -> impl Fn() -> bool + use<In> {
    || false
}

fn key_of_variant(url: &[u8], variant: [u8; 16]) -> Bytes {
    [url, b"\n", hex::encode(variant).as_bytes()].concat().into()
}

fn finish(mut response: Response<Body>, status: &'static str) -> Response<Body> {
    response.headers_mut().remove(CACHE_TAG);
    response.headers_mut().append(CACHE_STATUS, HeaderValue::from_static(status));
    response
}
