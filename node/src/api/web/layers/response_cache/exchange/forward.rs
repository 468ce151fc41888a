//! Calls the handler for an exchange, and decides what becomes of its response.

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Response, StatusCode, header};
use futures_util::future::BoxFuture;
use tokio::time::timeout_at;

use super::{Answer, CACHE_TAG, CacheLookup, Exchange, Handler, Loading, MISS, is_always_revalidated};
use crate::api::web::layers::response_cache::answer::is_unmodified;
use crate::api::web::layers::response_cache::claim::Claim;
use crate::api::web::layers::response_cache::key::Target;
use crate::api::web::layers::response_cache::recording::{PendingResponse, record};
use crate::api::web::layers::response_cache::rules::{self, Verdict};
use crate::api::web::layers::response_cache::stored::{self, Stored};
use crate::api::web::layers::response_cache::{fields, revalidation};
use crate::engine::{Access, LoadTurn, tags_of};

const STALE_AFTER_ERROR: &str = "rumour; fwd=stale; detail=stale-if-error";
const CONFIRMED: &str = "rumour; fwd=stale; fwd-status=304";
/// How often a response that is confirmed for every request is written again, so that it stays in the cache.
const RENEWAL_MS: u64 = 60_000;

impl Exchange {
    /// Calls the handler, and updates the entry with its response.
    pub(super) async fn forward<E>(
        &self,
        entry: CacheLookup,
        turn: Option<Box<LoadTurn>>,
        handler: Handler<E>,
    ) -> Result<Answer, E> {
        // The claim must be later than the response that it replaces, whose stamp a replica that does not own the
        // key knows only while it holds a copy.
        let copy = if turn.is_none() && entry.response.is_some() {
            Some(self.engine().recall([&entry.key[..]], Access::Read).await)
        } else {
            None
        };
        let mut claim = Claim::begin(self.engine(), entry.key.clone(), turn, entry.marker()).await;
        drop(copy);
        // A response that was purged before the claim began must not be confirmed and stored again.
        let is_present = entry.response.is_some() && self.cached(&entry.key).await == entry.value;
        let offered = entry.response.filter(|stored| is_present && revalidation::has_validator(stored));
        let mut request = self.request.clone();
        request.extensions.insert(Loading);
        if let Some(stored) = &offered {
            revalidation::set_conditions(&mut request.headers, &stored.headers);
        }
        let asked_ms = self.engine().date_ms();
        let result = call(handler(request), &mut claim, is_present).await;

        let has_failed = result.as_ref().map_or(true, |it| is_present && rules::is_failure(it.status()));
        if has_failed {
            claim.take().iter_mut().for_each(Claim::release_waiters);
            // The response may have been purged during the call.
            if let Some(response) = self.answer_if_stale(&self.look_up().await, |windows| windows.failing_ms)
            {
                return Ok((response, STALE_AFTER_ERROR));
            }
        }
        let response = result?;
        match offered.filter(|_| response.status() == StatusCode::NOT_MODIFIED) {
            Some(stored) => Ok((self.confirm(claim, stored, response, asked_ms).await, CONFIRMED)),
            None if is_present && rules::is_transient(response.status()) => {
                claim.iter_mut().for_each(Claim::release_waiters);
                Ok((response, MISS))
            }
            None => Ok((self.keep(claim, response, asked_ms).await, MISS)),
        }
    }

    /// Answers with a stored response that the handler has confirmed, and renews it.
    async fn confirm(
        &self,
        mut claim: Option<Claim>,
        stored: Stored,
        confirmation: Response<Body>,
        asked_ms: u64,
    ) -> Response<Body> {
        if let Some(claim) = claim.take_if(|_| revalidation::contradicts(confirmation.headers(), &stored)) {
            // The next request then asks for the whole response.
            claim.mark_unshared().await;
        }
        let directives = confirmation.headers().get_all(header::CACHE_CONTROL);
        let has_same_rules =
            directives.iter().next().is_none() || directives == stored.headers.get_all(header::CACHE_CONTROL);
        let is_recent = asked_ms.saturating_sub(stored.freshness.born_ms) < RENEWAL_MS;
        let claim = claim.filter(|_| !(is_always_revalidated(&stored) && has_same_rules && is_recent));
        let mut response = self.keep(claim, revalidation::update(stored, confirmation), asked_ms).await;
        if is_unmodified(&self.request.headers, response.headers()) {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            *response.body_mut() = Body::empty();
        }
        response
    }

    /// Ends the claim with a response of the handler, and returns the response for the client.
    async fn keep(&self, claim: Option<Claim>, response: Response<Body>, asked_ms: u64) -> Response<Body> {
        let Some(mut claim) = claim else { return response };
        let rules = &self.shared.rules;
        let now_ms = self.engine().date_ms();
        let (mut parts, mut body) = response.into_parts();
        let verdict = if has_changed_session(&self.request) {
            Verdict::Forbidden
        } else {
            rules.judge(parts.status, &parts.headers, asked_ms, now_ms)
        };
        match verdict {
            Verdict::Store { freshness, until_ms } => {
                parts.headers.entry(header::DATE).or_insert_with(|| fields::date(now_ms));
                let url = Target::of(&self.request).tag(&rules.prefix);
                let tags = tags_of(fields::list(&parts.headers, CACHE_TAG).chain([&url[..]]));
                let basis = tags.and_then(|tags| self.engine().basis(&self.url, tags, [], None));
                let head =
                    stored::encode_head(&self.request.headers, parts.status, &parts.headers, freshness);
                let declared_bytes =
                    fields::list(&parts.headers, header::CONTENT_LENGTH).find_map(fields::number);
                match head.zip(basis.ok()) {
                    Some((head, basis)) => {
                        let draft = PendingResponse { claim, head, basis, until_ms, declared_bytes };
                        body = record(draft, body, rules.body_bytes_limit).await;
                    }
                    None => claim.mark_unshared().await,
                }
            }
            Verdict::Useless if rules::is_transient(parts.status) => claim.release_waiters(),
            Verdict::Useless | Verdict::Forbidden => claim.mark_unshared().await,
        }
        Response::from_parts(parts, body)
    }
}

/// Awaits the handler. If it exceeds the time limit of a load, the claim ends, but its client still gets the response.
async fn call<R>(mut handler: BoxFuture<'static, R>, claim: &mut Option<Claim>, has_response: bool) -> R {
    let Some(deadline) = claim.as_ref().map(Claim::deadline) else { return handler.await };
    if let Ok(result) = timeout_at(deadline, &mut handler).await {
        return result;
    }
    match claim.take() {
        // The stored response may still stand in if the handler fails.
        Some(mut claim) if has_response => claim.release_waiters(),
        Some(claim) => claim.mark_unshared().await,
        None => {}
    }
    handler.await
}

/// Returns whether the handler has changed the request's session. A session layer outside this one sets its cookie
/// only after the response has been stored.
#[cfg(feature = "sessions")]
fn has_changed_session(request: &Parts) -> bool {
    request.extensions.get().is_some_and(tower_sessions_core::Session::is_modified)
}

#[cfg(not(feature = "sessions"))]
fn has_changed_session(_: &Parts) -> bool {
    false
}
