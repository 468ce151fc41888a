//! The stored form of a response. `docs/internals/stored-formats.md` specifies it.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use bytes::Bytes;
use ring::digest;
use rumour_transport::codec;
use serde::{Deserialize, Serialize};

use super::rules::{self, Freshness};

const MAGIC: &[u8] = b"\xffH\x01";
/// The value that says that the last response could not be shared, so that requests need not wait for each other.
pub(super) const UNSHARED: &[u8] = b"\xffH\x00";

/// These describe one connection or one moment.
const UNSTORED: [&str; 10] = [
    "age",
    "connection",
    "content-length",
    "date",
    "keep-alive",
    "proxy-authenticate",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// Everything but the body, which follows it.
#[derive(Serialize, Deserialize)]
struct Head<'a> {
    born_ms: u64,
    expires_ms: u64,
    /// The [variant](variant_of) of the request that this response answered.
    variant: Option<[u8; 16]>,
    status: u16,
    #[serde(borrow)]
    headers: Vec<(&'a str, &'a [u8])>,
}

/// A response from the cache.
pub(super) struct Stored {
    born_ms: u64,
    expires_ms: u64,
    variant: Option<[u8; 16]>,
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

/// Encodes a response to a request with these headers.
pub(super) fn encode(
    request: &HeaderMap,
    (status, headers, body): (StatusCode, &HeaderMap, &[u8]),
    Freshness { age, time_left }: Freshness,
    now_ms: u64,
) -> Option<Vec<u8>> {
    let is_for_connection = |name: &str| {
        rules::list(headers, header::CONNECTION).any(|listed| listed.eq_ignore_ascii_case(name.as_bytes()))
    };
    let kept = headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
    let head = Head {
        born_ms: now_ms.saturating_sub(age.as_millis() as u64),
        expires_ms: now_ms + time_left.as_millis() as u64,
        variant: variant_of(request, headers),
        status: status.as_u16(),
        headers: kept.filter(|(name, _)| !UNSTORED.contains(name) && !is_for_connection(name)).collect(),
    };
    let mut bytes = MAGIC.to_vec();
    codec::encode_onto(&mut bytes, &head).ok()?;
    bytes.extend(body);
    Some(bytes)
}

/// Returns a hash of the request headers that the response varies with, or `None` if it varies with none.
fn variant_of(request: &HeaderMap, response: &HeaderMap) -> Option<[u8; 16]> {
    let mut names = rules::list(response, header::VARY).peekable();
    names.peek()?;
    let mut hash = digest::Context::new(&digest::SHA256);
    for name in names {
        // No header contains these separators, so different requests cannot give the same input.
        hash.update(&[b"\n", &name.to_ascii_lowercase()[..]].concat());
        for value in HeaderName::from_bytes(name).iter().flat_map(|name| request.get_all(name)) {
            hash.update(&[b"\r", value.as_bytes()].concat());
        }
    }
    hash.finish().as_ref().first_chunk().copied()
}

impl Stored {
    /// Returns `None` for anything but a response.
    pub(super) fn decode(bytes: &Bytes) -> Option<Self> {
        let mut rest = bytes.strip_prefix(MAGIC)?;
        let Head { born_ms, expires_ms, variant, status, headers: lines } =
            codec::decode_next(&mut rest).ok()?;
        // The layers add a few more.
        let mut headers = HeaderMap::try_with_capacity(lines.len() + 6).ok()?;
        for (name, value) in lines {
            let value = HeaderValue::from_maybe_shared(bytes.slice_ref(value)).ok()?;
            headers.try_append(name.parse::<HeaderName>().ok()?, value).ok()?;
        }
        let (status, body) = (StatusCode::from_u16(status).ok()?, bytes.slice_ref(rest));
        Some(Self { born_ms, expires_ms, variant, status, headers, body })
    }

    /// Returns the variant that a request needs, if it is not this one.
    pub(super) fn other_variant(&self, request: &HeaderMap) -> Option<[u8; 16]> {
        variant_of(request, &self.headers).filter(|needed| Some(*needed) != self.variant)
    }

    /// Returns the answer to a request for this variant, or `None` if it is not fresh enough.
    pub(super) fn answer(self, method: &Method, request: &HeaderMap, now_ms: u64) -> Option<Response<Body>> {
        let Self { born_ms, expires_ms, mut status, mut headers, mut body, .. } = self;
        let [age, time_left] =
            [now_ms.saturating_sub(born_ms), expires_ms.saturating_sub(now_ms)].map(Duration::from_millis);
        if time_left.is_zero() || !rules::accepts(request, Freshness { age, time_left }) {
            return None;
        }
        headers.insert(header::AGE, age.as_secs().into());
        if status == StatusCode::OK && rules::is_unmodified(request, &headers) {
            (status, body) = (StatusCode::NOT_MODIFIED, Bytes::new());
        } else if method == Method::HEAD {
            headers.insert(header::CONTENT_LENGTH, std::mem::take(&mut body).len().into());
        }
        let mut response = Response::new(Body::from(body));
        (*response.status_mut(), *response.headers_mut()) = (status, headers);
        Some(response)
    }
}
