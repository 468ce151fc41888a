//! Asks the handler whether a stored response is still current, and applies its confirmation.

use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, Response, StatusCode, header};

use super::answer::opaque;
use super::stored::Stored;

/// Each validator of a response, and the header in which a request sends it.
const VALIDATORS: [(HeaderName, HeaderName); 2] =
    [(header::ETAG, header::IF_NONE_MATCH), (header::LAST_MODIFIED, header::IF_MODIFIED_SINCE)];
/// These describe the stored body, which a confirmation does not change.
const UNCHANGED: [HeaderName; 4] =
    [header::CONTENT_ENCODING, header::CONTENT_LENGTH, header::CONTENT_RANGE, header::CONTENT_TYPE];

pub(super) fn has_validator(stored: &Stored) -> bool {
    stored.status == StatusCode::OK && VALIDATORS.iter().any(|(name, _)| stored.headers.contains_key(name))
}

/// Replaces the conditions of a request with the validators in `response`.
pub(super) fn set_conditions(request: &mut HeaderMap, response: &HeaderMap) {
    for (validator, condition) in VALIDATORS {
        match response.get(validator) {
            Some(value) => request.insert(condition, value.clone()),
            None => request.remove(condition),
        };
    }
}

/// Returns whether a response with status 304 names another entity tag than the stored one.
pub(super) fn contradicts(confirmation: &HeaderMap, stored: &Stored) -> bool {
    let [new, old] =
        [confirmation, &stored.headers].map(|it| it.get(header::ETAG).map(|tag| opaque(tag.as_bytes())));
    new.is_some() && old.is_some() && new != old
}

/// Returns the stored response with the headers of its confirmation.
pub(super) fn update(stored: Stored, confirmation: Response<Body>) -> Response<Body> {
    let keeps_tag = contradicts(confirmation.headers(), &stored);
    let (mut parts, _) = confirmation.into_parts();
    let mut headers = stored.headers;
    // The age starts again, even if the confirmation has no date.
    headers.remove(header::DATE);
    for name in UNCHANGED.into_iter().chain(keeps_tag.then_some(header::ETAG)) {
        parts.headers.remove(name);
    }
    // Unlike a list of pairs, a map replaces the values that are present.
    headers.extend(std::mem::take(&mut parts.headers));
    parts.status = stored.status;
    parts.headers = headers;
    Response::from_parts(parts, stored.body.into())
}
