//! Decides which requests the cache may answer, which responses it may share, and for how long. Follows RFC 9111
//! for a shared cache, and RFC 5861 for stale responses.

use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, header};

use super::directives::Directives;
use super::fields::{SECONDS_LIMIT, date_ms, list, seconds_as_ms};

/// How long an expired response is kept so that the handler can confirm it.
const REVALIDATION_MS: u64 = 600_000;

/// The settings of a layer.
#[derive(Debug, Clone)]
pub(super) struct Rules {
    pub(super) prefix: String,
    /// A request with any of these headers may get a response that is meant for its sender alone.
    pub(super) credentials: Vec<HeaderName>,
    pub(super) default_ttl: Option<Duration>,
    pub(super) body_bytes_limit: usize,
}

/// When a response was made and when it expires, in Unix milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Freshness {
    pub(super) born_ms: u64,
    /// Zero for a response that is never fresh, so that a replica whose clock is behind agrees.
    pub(super) expires_ms: u64,
}

/// Whether a response may be stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It is stored until this time in Unix milliseconds.
    Store { freshness: Freshness, until_ms: u64 },
    /// Its headers forbid that, or are not understood.
    Forbidden,
    /// It has no lifetime left, or its status concerns only its own request.
    Useless,
}

/// How long after its expiry a response may be served without asking the handler, and if the handler fails.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct StaleWindows {
    pub(super) revalidating_ms: u64,
    pub(super) failing_ms: u64,
}

impl Rules {
    /// Returns the directives of a request if it may be answered from the cache, and its response be stored.
    pub(super) fn admit(&self, request: &Parts) -> Option<Directives> {
        // The handler must evaluate these itself.
        const SPECIAL: [HeaderName; 4] =
            [header::IF_RANGE, header::UPGRADE, header::IF_MATCH, header::IF_UNMODIFIED_SINCE];
        let headers = &request.headers;
        if !matches!(request.method, Method::GET | Method::HEAD)
            || headers.keys().any(|name| self.credentials.contains(name) || SPECIAL.contains(name))
            || headers.get_all(header::HOST).iter().count() > 1
        {
            return None;
        }
        Directives::of(headers).filter(|asked| !asked.no_store)
    }

    /// Judges the response to an admitted request, which the handler received at `asked_ms`.
    pub(super) fn judge(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        asked_ms: u64,
        now_ms: u64,
    ) -> Verdict {
        let Some(directives) = directives_if_shareable(status, headers) else { return Verdict::Forbidden };
        let lifetime_ms = self.lifetime_ms(status, headers, directives, now_ms);
        let Some(lifetime_ms) = lifetime_ms.filter(|_| is_storable(status)) else { return Verdict::Useless };
        let born_ms = now_ms.saturating_sub(age_ms(headers, asked_ms, now_ms));
        let expires_ms = if lifetime_ms == 0 { 0 } else { born_ms + lifetime_ms };
        // A date does not tell the pages of two users apart, so it cannot confirm one that was never fresh.
        let can_be_confirmed = status == StatusCode::OK
            && (headers.contains_key(header::ETAG)
                || expires_ms > now_ms && headers.contains_key(header::LAST_MODIFIED));
        let StaleWindows { revalidating_ms, failing_ms } = StaleWindows::of(headers);
        let stale_until_ms = born_ms + lifetime_ms + revalidating_ms.max(failing_ms);
        let until_ms = if can_be_confirmed {
            stale_until_ms.max(expires_ms.max(now_ms) + REVALIDATION_MS)
        } else {
            stale_until_ms
        };
        if until_ms > now_ms {
            Verdict::Store { freshness: Freshness { born_ms, expires_ms }, until_ms }
        } else {
            Verdict::Useless
        }
    }

    /// Returns the lifetime that a response states, or else the default one. It is never guessed.
    fn lifetime_ms(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        directives: Directives,
        now_ms: u64,
    ) -> Option<u64> {
        let expires = || {
            // An invalid date means that the response has already expired.
            let expires_ms = date_ms(headers, header::EXPIRES).unwrap_or(0);
            expires_ms.saturating_sub(date_ms(headers, header::DATE).unwrap_or(now_ms))
        };
        let default = || {
            // What is not understood may have been meant to forbid storing.
            let is_silent = !directives.has_unknown && !headers.contains_key(header::PRAGMA);
            let ttl = self.default_ttl.filter(|_| is_silent && status == StatusCode::OK)?;
            Some(ttl.as_secs().clamp(1, SECONDS_LIMIT) * 1000)
        };
        let lifetime_ms = { directives.no_cache.then_some(0) }
            .or(directives.shared_max_age_ms)
            .or(directives.max_age_ms)
            .or_else(|| headers.contains_key(header::EXPIRES).then(expires))
            .or_else(default)?;
        Some(lifetime_ms.min(lifetime_ms_max(headers)?))
    }
}

impl Freshness {
    /// Returns how long ago the response expired, or `None` if it is fresh.
    pub(super) fn stale_for_ms(self, now_ms: u64) -> Option<u64> {
        (now_ms >= self.expires_ms).then(|| now_ms.saturating_sub(self.expires_ms.max(self.born_ms)))
    }

    /// Returns whether the directives of a request allow answering it without the handler.
    pub(super) fn satisfies(self, asked: Directives, now_ms: u64) -> bool {
        !asked.no_cache
            && asked.max_age_ms.is_none_or(|limit_ms| now_ms.saturating_sub(self.born_ms) < limit_ms)
            && asked.min_fresh_ms.is_none_or(|left_ms| now_ms + left_ms <= self.expires_ms)
    }
}

impl StaleWindows {
    pub(super) fn of(response: &HeaderMap) -> Self {
        // For a shared cache, `s-maxage` implies `proxy-revalidate`.
        let allows_stale =
            |it: &Directives| !it.no_cache && !it.must_revalidate && it.shared_max_age_ms.is_none();
        let directives = Directives::of(response).filter(allows_stale);
        directives.map_or_else(Self::default, |directives| Self {
            revalidating_ms: directives.stale_while_revalidate_ms.unwrap_or(0),
            failing_ms: directives.stale_if_error_ms.unwrap_or(0),
        })
    }
}

/// Returns whether a status says nothing about the next response for the same URL.
pub(super) fn is_transient(status: StatusCode) -> bool {
    status.is_server_error() || matches!(status.as_u16(), 304 | 408 | 429)
}

/// Returns whether a status is one for which `stale-if-error` applies.
pub(super) fn is_failure(status: StatusCode) -> bool {
    matches!(status.as_u16(), 500 | 502..=504)
}

/// Returns whether a status describes the URL, and not the credentials, conditions or conduct of one client.
fn is_storable(status: StatusCode) -> bool {
    match status.as_u16() {
        ..200 | 206 | 226 | 304 | 511 => false,
        400 | 404 | 405 | 410 | 414 | 451 => true,
        _ => !status.is_client_error() || status.canonical_reason().is_none(),
    }
}

/// Returns the directives of a response, unless its headers forbid sharing it or are not understood.
fn directives_if_shareable(status: StatusCode, headers: &HeaderMap) -> Option<Directives> {
    let directives = Directives::of(headers)?;
    // With `must-understand`, `no-store` addresses only the caches that do not know the status.
    let may_store =
        if directives.must_understand { status.canonical_reason().is_some() } else { !directives.no_store };
    let is_shareable = may_store
        && !directives.private
        // HTTP allows sharing a cookie if the response is `public`, but that is nearly always a mistake.
        && !headers.contains_key(header::SET_COOKIE)
        && list(headers, header::VARY).all(|name| name != b"*" && HeaderName::from_bytes(name).is_ok())
        && lifetime_ms_max(headers).is_some();
    is_shareable.then_some(directives)
}

/// Returns the longest lifetime that `CDN-Cache-Control` allows, or `None` if it forbids sharing. This cache is no
/// CDN, but what a CDN must not share is not safe here either.
fn lifetime_ms_max(headers: &HeaderMap) -> Option<u64> {
    let cdn = Directives::parse(headers, "cdn-cache-control")?;
    let stated_ms = cdn.shared_max_age_ms.or(cdn.max_age_ms).unwrap_or(SECONDS_LIMIT * 1000);
    (!cdn.private && !cdn.no_store && !cdn.no_cache).then_some(stated_ms)
}

/// Returns the age of a response when the handler returns it.
fn age_ms(headers: &HeaderMap, asked_ms: u64, now_ms: u64) -> u64 {
    let by_date = date_ms(headers, header::DATE).map_or(0, |date_ms| now_ms.saturating_sub(date_ms));
    // Only a response from another cache has aged on its way. The time that the handler works is no age.
    let stated = list(headers, header::AGE)
        .next()
        .and_then(|age| age.split(|byte| *byte == b';').find_map(seconds_as_ms));
    by_date.max(stated.map_or(0, |age_ms| age_ms + now_ms.saturating_sub(asked_ms)))
}

#[cfg(test)]
mod tests;
