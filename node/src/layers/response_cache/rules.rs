//! Decides which requests the cache may answer, and which responses it may share.

use std::time::{Duration, SystemTime};

use axum::http::header::{self, AsHeaderName};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http_cache_semantics::{BeforeRequest, CacheOptions, CachePolicy};

/// Longer lifetimes count as this one, as HTTP recommends.
const LIFETIME_LIMIT: Duration = Duration::from_secs(1 << 31);

/// The settings of a layer.
#[derive(Debug, Clone)]
pub(super) struct Rules {
    pub(super) prefix: String,
    /// A request with any of these headers may get a response that is meant for its sender alone.
    pub(super) credentials: Vec<HeaderName>,
    pub(super) default_ttl: Option<Duration>,
    pub(super) body_bytes_limit: usize,
}

/// How long a response is fresh, and how much of that had passed when it arrived.
#[derive(Debug, Clone, Copy)]
pub(super) struct Freshness {
    pub(super) age: Duration,
    pub(super) time_left: Duration,
}

impl Rules {
    /// Returns whether a request may be answered from the cache, and its response be stored.
    pub(super) fn admits(&self, method: &Method, headers: &HeaderMap) -> bool {
        // The origin must evaluate these itself.
        const SPECIAL: [HeaderName; 4] =
            [header::RANGE, header::UPGRADE, header::IF_MATCH, header::IF_UNMODIFIED_SINCE];
        matches!(*method, Method::GET | Method::HEAD)
            && !headers.keys().any(|name| self.credentials.contains(name) || SPECIAL.contains(name))
            && !has_directive(headers, "no-store")
    }

    /// Returns the freshness of a response to an admitted request, or `None` if it must not be shared.
    pub(super) fn freshness(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        now_ms: u64,
    ) -> Option<Freshness> {
        // HTTP allows sharing a cookie if the response is `public`, but that is nearly always a mistake.
        if headers.contains_key(header::SET_COOKIE) || list(headers, header::VARY).any(|name| name == b"*") {
            return None;
        }
        let mut headers = in_lower_case(headers)?;
        let has_lifetime = headers.contains_key(header::EXPIRES)
            || list(&headers, header::PRAGMA).any(|item| item == b"no-cache")
            || ["max-age", "s-maxage"].iter().any(|directive| has_directive(&headers, directive));
        if let Some(ttl) = self.default_ttl.filter(|_| status == StatusCode::OK && !has_lifetime) {
            headers.append(header::CACHE_CONTROL, max_age(ttl)?);
        }
        let mut response = Response::new(());
        (*response.status_mut(), *response.headers_mut()) = (status, headers);
        let now = SystemTime::UNIX_EPOCH + Duration::from_millis(now_ms);
        let policy = policy(&response, now);
        let (age, time_left) = (policy.age(now), policy.time_to_live(now).min(LIFETIME_LIMIT));
        (!time_left.is_zero()).then_some(Freshness { age: age.min(LIFETIME_LIMIT), time_left })
    }
}

/// Returns whether the directives of a request accept a fresh response.
pub(super) fn accepts(request: &HeaderMap, Freshness { age, time_left }: Freshness) -> bool {
    if !request.contains_key(header::CACHE_CONTROL) && !request.contains_key(header::PRAGMA) {
        return true;
    }
    let is_fresh = || {
        let (mut asked, mut response) = (Request::new(()), Response::new(()));
        *asked.headers_mut() = in_lower_case(request)?;
        asked.headers_mut().remove(header::HOST);
        response.headers_mut().insert(header::CACHE_CONTROL, max_age(age + time_left)?);
        let born = SystemTime::UNIX_EPOCH;
        Some(matches!(policy(&response, born).before_request(&asked, born + age), BeforeRequest::Fresh(_)))
    };
    is_fresh() == Some(true)
}

/// Returns whether the sender of a request already has the response with these headers.
pub(super) fn is_unmodified(request: &HeaderMap, response: &HeaderMap) -> bool {
    fn opaque(tag: &[u8]) -> &[u8] {
        tag.strip_prefix(b"W/").unwrap_or(tag)
    }
    if request.contains_key(header::IF_NONE_MATCH) {
        let own = response.get(header::ETAG).map(|tag| opaque(tag.as_bytes()));
        return list(request, header::IF_NONE_MATCH).any(|tag| tag == b"*" || Some(opaque(tag)) == own);
    }
    request
        .get(header::IF_MODIFIED_SINCE)
        .is_some_and(|date| Some(date) == response.get(header::LAST_MODIFIED))
}

/// Returns whether `Cache-Control` has this directive.
pub(super) fn has_directive(headers: &HeaderMap, name: &str) -> bool {
    let mut names =
        list(headers, header::CACHE_CONTROL).filter_map(|item| item.split(|byte| *byte == b'=').next());
    names.any(|found| found.trim_ascii().eq_ignore_ascii_case(name.as_bytes()))
}

/// Returns the items of a header whose values are lists.
pub(super) fn list(headers: &HeaderMap, name: impl AsHeaderName) -> impl Iterator<Item = &[u8]> {
    let items =
        headers.get_all(name).into_iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    items.map(<[u8]>::trim_ascii).filter(|item| !item.is_empty())
}

fn policy(response: &Response<()>, received: SystemTime) -> CachePolicy {
    // A service's response is cached only for as long as it says, and never on a guess.
    let options = CacheOptions {
        cache_heuristic: 0.0,
        immutable_min_time_to_live: Duration::ZERO,
        ..CacheOptions::default()
    };
    CachePolicy::new_options(&Request::new(()), response, received, options)
}

/// Returns the headers with their directives in lower case, which is all that the library recognises. Returns
/// `None` if a directive is not ASCII, because the library would skip the whole line, and with it a `private`.
fn in_lower_case(headers: &HeaderMap) -> Option<HeaderMap> {
    let mut lower = headers.clone();
    for (name, value) in &mut lower {
        if name == header::CACHE_CONTROL || name == header::PRAGMA {
            *value = value.to_str().ok()?.to_ascii_lowercase().parse().ok()?;
        }
    }
    Some(lower)
}

fn max_age(time: Duration) -> Option<HeaderValue> {
    format!("max-age={}", time.as_secs().max(1)).parse().ok()
}
