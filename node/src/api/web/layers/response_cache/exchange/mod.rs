//! Answers one request: from the cache, with the response to a concurrent request, or by calling the handler.

mod forward;

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Limited};
use tokio::time::timeout;

use super::answer::answer;
use super::directives::Directives;
use super::key::{Target, key_of_variant};
use super::revalidation;
use super::rules::{Rules, StaleWindows};
use super::stored::{self, Marker, Stored};
use crate::api::cache::Cache;
use crate::base::consistency::Consistency;
use crate::base::lock_order::Mutex;
use crate::engine::{Engine, LoadAttempt};
use crate::replica::loads::{IfBusy, LoadOutcome};

const CACHE_TAG: HeaderName = HeaderName::from_static("cache-tag");
const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");
const HIT: &str = "rumour; hit";
const STALE_HIT: &str = "rumour; hit; detail=stale-while-revalidate";
const MISS: &str = "rumour; fwd=miss";
const BYPASS: &str = "rumour; fwd=bypass";

/// The most loads that one request waits for. A load may store another variant, or its response may be purged.
const WAITS_LIMIT: usize = 3;
/// The number of revalidations that a layer runs in the background.
const BACKGROUND_LIMIT: usize = 1024;

/// Calls the inner service with the head of the request. It holds the request's body.
pub(super) type Handler<E> = Box<dyn FnOnce(Parts) -> BoxFuture<'static, Result<Response<Body>, E>> + Send>;

/// The state that the clones of a layer share.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) cache: Cache,
    pub(super) rules: Rules,
    /// The keys that are being revalidated in the background.
    pub(super) revalidating: Arc<Mutex<BTreeSet<Bytes>>>,
}

/// Marks a request whose response a layer is loading. Another layer within it would wait for that same load.
#[derive(Clone)]
struct Loading;

/// A request that the cache may answer.
struct Exchange {
    shared: Arc<Shared>,
    request: Parts,
    asked: Directives,
    /// The key of the request's URL.
    url: Bytes,
}

/// What the cache holds for a request.
struct CacheLookup {
    /// The key of the URL, or of the request's variant.
    key: Bytes,
    value: Option<Bytes>,
    /// The value, if it is a response for the request's variant.
    response: Option<Stored>,
}

/// Removes a key from [`Shared::revalidating`] when it is dropped.
struct RevalidationGuard(Arc<Shared>, Bytes);

impl Drop for RevalidationGuard {
    fn drop(&mut self) {
        self.0.revalidating.lock().remove(&self.1);
    }
}

impl Shared {
    pub(super) async fn respond<E: Send + 'static>(
        self: Arc<Self>,
        request: Parts,
        has_body: bool,
        handler: Handler<E>,
    ) -> Result<Response<Body>, E> {
        if request.extensions.get::<Loading>().is_some() {
            return handler(request).await;
        }
        let (response, status) = match self.rules.admit(&request).filter(|_| !has_body) {
            Some(asked) => {
                let url = Target::of(&request).key(&self.rules.prefix, &request.headers);
                Exchange { shared: self, request, asked, url }.respond(handler).await?
            }
            None => (Box::pin(self.bypass(request, handler)).await?, BYPASS),
        };
        let (mut parts, body) = response.into_parts();
        parts.headers.remove(CACHE_TAG);
        parts.headers.append(CACHE_STATUS, HeaderValue::from_static(status));
        Ok(Response::from_parts(parts, body))
    }

    /// Calls the handler, and purges what the request has changed.
    async fn bypass<E>(&self, request: Parts, handler: Handler<E>) -> Result<Response<Body>, E> {
        let changed = (!request.method.is_safe()).then(|| Target::of(&request));
        let response = handler(request).await?;
        let has_succeeded = response.status().is_success() || response.status().is_redirection();
        if let Some(target) = changed.filter(|_| has_succeeded) {
            // A stricter level would refuse the purge while too few owners are reachable.
            let cache = self.cache.with(Consistency::One);
            for tag in target.tags_changed_by(&self.rules.prefix, response.headers()) {
                // The change has been made, so its response stands even if the purge fails.
                let _ = cache.invalidate_tag(tag).await;
            }
            cache.engine().await_invalidations_at_peers().await;
        }
        Ok(response)
    }
}

impl CacheLookup {
    fn marker(&self) -> Option<Marker> {
        Marker::decode(self.value.as_ref()?)
    }

    /// Returns whether the result of another request's load is likely to answer this one.
    fn is_worth_waiting_for(&self) -> bool {
        self.marker().is_none() && self.response.as_ref().is_none_or(|stored| !is_always_revalidated(stored))
    }
}

/// A response and its `Cache-Status`.
type Answer = (Response<Body>, &'static str);

impl Exchange {
    fn engine(&self) -> &Engine {
        self.shared.cache.engine()
    }

    async fn respond<E: Send + 'static>(self, handler: Handler<E>) -> Result<Answer, E> {
        let mut entry = self.look_up().await;
        if let Some(response) = self.answer_if_fresh(&mut entry) {
            self.engine().count_lookup(&self.url, true);
            return Ok((response, HIT));
        }
        self.engine().count_lookup(&self.url, false);
        // The handler's response to the others has no body, or only a part of it.
        let can_load =
            self.request.method == Method::GET && !self.request.headers.contains_key(header::RANGE);
        if can_load && let Some(response) = self.answer_if_stale(&entry, |windows| windows.revalidating_ms) {
            self.revalidate_in_background(entry, handler);
            return Ok((response, STALE_HIT));
        }
        if self.asked.only_if_cached {
            let mut response = Response::default();
            *response.status_mut() = StatusCode::GATEWAY_TIMEOUT;
            return Ok((response, MISS));
        }
        if can_load {
            // Boxing keeps the future of a hit small.
            Box::pin(self.load(entry, handler)).await
        } else {
            Ok((handler(self.request).await?, MISS))
        }
    }

    /// Returns what the cache holds now, without waiting for a load.
    async fn look_up(&self) -> CacheLookup {
        self.select(self.url.clone(), self.cached(&self.url).await).await
    }

    async fn cached(&self, key: &[u8]) -> Option<Bytes> {
        self.shared.cache.cached(key).await.ok().flatten()
    }

    /// Returns the entry for the request, given the value of `key`. That may point to the key of another variant.
    async fn select(&self, mut key: Bytes, mut value: Option<Bytes>) -> CacheLookup {
        let headers = &self.request.headers;
        let mut response = value.as_ref().and_then(Stored::decode);
        if let Some(variant) = response.as_ref().and_then(|stored| stored.other_variant(headers)) {
            key = key_of_variant(&self.url, variant);
            value = self.cached(&key).await;
            response =
                value.as_ref().and_then(Stored::decode).filter(|it| it.other_variant(headers).is_none());
        }
        CacheLookup { key, value, response }
    }

    fn answer_if_fresh(&self, entry: &mut CacheLookup) -> Option<Response<Body>> {
        let now_ms = self.engine().date_ms();
        let is_usable = |stored: &mut Stored| {
            stored.freshness.stale_for_ms(now_ms).is_none() && stored.freshness.satisfies(self.asked, now_ms)
        };
        answer(entry.response.take_if(is_usable)?, &self.request, now_ms)
    }

    /// Returns the answer from a response that has expired less than `window` ago.
    fn answer_if_stale(
        &self,
        entry: &CacheLookup,
        window: fn(StaleWindows) -> u64,
    ) -> Option<Response<Body>> {
        let stored = entry.response.as_ref()?;
        let now_ms = self.engine().date_ms();
        let is_usable = stored.freshness.stale_for_ms(now_ms)? < window(StaleWindows::of(&stored.headers))
            && stored.freshness.satisfies(self.asked, now_ms);
        let response = is_usable.then(|| answer(stored.clone(), &self.request, now_ms))??;
        self.engine().count_stale(&self.url);
        Some(response)
    }

    fn revalidate_in_background<E: Send + 'static>(mut self, entry: CacheLookup, handler: Handler<E>) {
        let Ok(within) = self.engine().load_within(&entry.key) else { return };
        let mut running = self.shared.revalidating.lock();
        if running.len() >= BACKGROUND_LIMIT || !running.insert(entry.key.clone()) {
            return;
        }
        drop(running);
        let guard = RevalidationGuard(self.shared.clone(), entry.key.clone());
        // The client has its answer, so its conditions and limits no longer matter.
        revalidation::set_conditions(&mut self.request.headers, &HeaderMap::new());
        self.asked = Directives::default();
        tokio::spawn(timeout(within, async move {
            let Ok((response, _)) = self.load(entry, handler).await else { return };
            // A body is stored only while somebody reads it.
            let _ = Limited::new(response.into_body(), guard.0.rules.body_bytes_limit).collect().await;
            drop(guard);
        }));
    }

    /// Answers with the result of a load, which is this request's own or that of a concurrent one.
    async fn load<E>(self, mut entry: CacheLookup, handler: Handler<E>) -> Result<Answer, E> {
        // A load that is already running may be older than a reload allows.
        let is_reload = self.asked.no_cache || self.asked.max_age_ms == Some(0);
        let mut turn = None;
        for _ in 0..WAITS_LIMIT {
            if is_reload || !entry.is_worth_waiting_for() {
                break;
            }
            match self.wait(&entry).await {
                Some(LoadAttempt::Loads(own)) => {
                    turn = Some(own);
                    break;
                }
                Some(LoadAttempt::Ended(LoadOutcome::Value(value) | LoadOutcome::Stale(value)))
                    if value != stored::UNSHARED =>
                {
                    entry = self.select(entry.key, Some(value)).await;
                    if let Some(response) = self.answer_if_fresh(&mut entry) {
                        return Ok((response, HIT));
                    }
                }
                _ => break,
            }
        }
        self.forward(entry, turn, handler).await
    }

    /// Waits for the turn to replace an entry, or for the result of another request. Returns `None` if the cache is
    /// unavailable, or if one load after the other is abandoned.
    async fn wait(&self, entry: &CacheLookup) -> Option<LoadAttempt> {
        let waiting = async {
            loop {
                match self.engine().turn_to_replace(&entry.key, entry.value.as_ref(), IfBusy::Wait).await {
                    Ok(LoadAttempt::Ended(LoadOutcome::Lost)) => {}
                    wanted => return wanted.ok(),
                }
            }
        };
        self.engine().check_serving().ok()?;
        timeout(2 * self.engine().load_within(&entry.key).ok()?, waiting).await.ok()?
    }
}

/// Returns whether every request for a response must ask the handler itself.
fn is_always_revalidated(stored: &Stored) -> bool {
    stored.freshness.expires_ms == 0 && StaleWindows::of(&stored.headers).revalidating_ms == 0
}
