//! Builds the answer to a request from a stored response: all of it, a range of it, or status 304.

use std::ops::Range;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, Response, StatusCode, header};

use super::fields::{date_ms, list, number, single};
use super::stored::Stored;

/// Returns the answer, or `None` if the request asks for ranges that are left to the handler.
pub(super) fn answer(stored: Stored, request: &Parts, now_ms: u64) -> Option<Response<Body>> {
    let Stored { freshness, mut status, mut headers, mut body, .. } = stored;
    headers.insert(header::AGE, (now_ms.saturating_sub(freshness.born_ms) / 1000).into());
    if status == StatusCode::OK && is_unmodified(&request.headers, &headers) {
        status = StatusCode::NOT_MODIFIED;
        body.clear();
    } else if request.method == Method::HEAD && status != StatusCode::NO_CONTENT {
        headers.insert(header::CONTENT_LENGTH, std::mem::take(&mut body).len().into());
    } else if status == StatusCode::OK && request.headers.contains_key(header::RANGE) {
        let range = byte_range(single(&request.headers, header::RANGE)?.as_bytes(), body.len())?;
        let description = format!("bytes {}-{}/{}", range.start, range.end - 1, body.len());
        headers.insert(header::CONTENT_RANGE, description.try_into().ok()?);
        status = StatusCode::PARTIAL_CONTENT;
        body = body.slice(range);
    }
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    Some(response)
}

/// Returns whether the sender of a request already has the response with these headers.
pub(super) fn is_unmodified(request: &HeaderMap, response: &HeaderMap) -> bool {
    if request.contains_key(header::IF_NONE_MATCH) {
        let own = response.get(header::ETAG).map(|tag| opaque(tag.as_bytes()));
        return list(request, header::IF_NONE_MATCH).any(|tag| tag == b"*" || Some(opaque(tag)) == own);
    }
    let changed =
        if response.contains_key(header::LAST_MODIFIED) { header::LAST_MODIFIED } else { header::DATE };
    let known_ms = date_ms(request, header::IF_MODIFIED_SINCE);
    known_ms
        .is_some_and(|known_ms| date_ms(response, changed).is_some_and(|changed_ms| changed_ms <= known_ms))
}

/// Returns an entity tag without its mark of weakness.
pub(super) fn opaque(tag: &[u8]) -> &[u8] {
    tag.strip_prefix(b"W/").unwrap_or(tag)
}

/// Parses a `Range` that asks for one part of a body with `length` bytes. The result is not empty.
fn byte_range(value: &[u8], length: usize) -> Option<Range<usize>> {
    let (first, last) = str::from_utf8(value.strip_prefix(b"bytes=")?).ok()?.split_once('-')?;
    let offset = |text: &str| number(text.as_bytes()).map(|offset| offset.min(length as u64) as usize);
    let range = match (first, last) {
        ("", _) => length - offset(last)?..length,
        (_, "") => offset(first)?..length,
        _ => offset(first)?..length.min(offset(last)? + 1),
    };
    (!range.is_empty()).then_some(range)
}
