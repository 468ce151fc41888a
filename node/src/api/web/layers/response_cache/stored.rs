//! The stored form of a response. `docs/internals/stored-formats.md` specifies it.

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use bytes::Bytes;
use ring::digest;
use rumour_transport::codec;
use serde::{Deserialize, Serialize};

use super::fields::{self, list};
use super::rules::Freshness;

const MAGIC: &[u8] = b"\xffH\x01";
/// Tells the requests that wait for a load to call the handler themselves. It also begins each [`Marker`].
pub(super) const UNSHARED: &[u8] = b"\xffH\x00";

/// These describe one connection, one client or one moment.
const UNSTORED: [&str; 15] = [
    "age",
    "connection",
    "content-length",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authentication-info",
    "proxy-authorization",
    "proxy-connection",
    "ratelimit-limit",
    "ratelimit-remaining",
    "ratelimit-reset",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// A response from the cache.
#[derive(Clone)]
pub(super) struct Stored {
    pub(super) freshness: Freshness,
    variant: Option<[u8; 16]>,
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

/// Stands in for a response that could not be shared, so that requests for its URL do not wait for each other.
#[derive(Debug, Clone, Copy)]
pub(super) struct Marker {
    pub(super) written_ms: u64,
}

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

/// Encodes a response to a request with these headers, up to its body.
pub(super) fn encode_head(
    request: &HeaderMap,
    status: StatusCode,
    headers: &HeaderMap,
    Freshness { born_ms, expires_ms }: Freshness,
) -> Option<Vec<u8>> {
    let is_for_connection = |name: &str| {
        list(headers, header::CONNECTION).any(|listed| listed.eq_ignore_ascii_case(name.as_bytes()))
    };
    // Without `Vary`, the response would seem to fit every request.
    if is_for_connection("vary") {
        return None;
    }
    let kept = headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
    let head = Head {
        born_ms,
        expires_ms,
        variant: variant_of(request, headers, without_optional_spaces),
        status: status.as_u16(),
        headers: kept.filter(|(name, _)| !UNSTORED.contains(name) && !is_for_connection(name)).collect(),
    };
    let mut bytes = MAGIC.to_vec();
    codec::encode_onto(&mut bytes, &head).ok()?;
    Some(bytes)
}

/// Returns a hash of the request headers that the response varies with, or `None` if it varies with none.
fn variant_of(
    request: &HeaderMap,
    response: &HeaderMap,
    spell: fn(&[u8], &[u8]) -> Vec<u8>,
) -> Option<[u8; 16]> {
    let mut names = list(response, header::VARY).map(<[u8]>::to_ascii_lowercase).peekable();
    names.peek()?;
    let mut hash = digest::Context::new(&digest::SHA256);
    for name in names {
        // No header contains these separators, so different requests cannot give the same input.
        hash.update(&[b"\n", &name[..]].concat());
        for value in HeaderName::from_bytes(&name).iter().flat_map(|name| request.get_all(name)) {
            hash.update(&[b"\r", &spell(&name, value.as_bytes())[..]].concat());
        }
    }
    hash.finish().as_ref().first_chunk().copied()
}

/// Returns the value of a request header without the spaces around its commas, and in lower case if case means
/// nothing in that header.
fn without_optional_spaces(name: &[u8], value: &[u8]) -> Vec<u8> {
    if value.contains(&b'"') || name == b"cookie" {
        return value.to_vec();
    }
    let mut value = Vec::from_iter(value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)).join(&b',');
    if matches!(name, b"accept-charset" | b"accept-encoding" | b"accept-language") {
        value.make_ascii_lowercase();
    }
    value
}

impl Stored {
    /// Returns `None` for anything but a response.
    pub(super) fn decode(bytes: &Bytes) -> Option<Self> {
        let mut rest = bytes.strip_prefix(MAGIC)?;
        let Head { born_ms, expires_ms, variant, status, headers: lines } =
            codec::decode_next(&mut rest).ok()?;
        // The layers add a few more.
        let mut headers = HeaderMap::try_with_capacity(lines.len() + 8).ok()?;
        for (name, value) in lines {
            let value = HeaderValue::from_maybe_shared(bytes.slice_ref(value)).ok()?;
            headers.try_append(name.parse::<HeaderName>().ok()?, value).ok()?;
        }
        // Version 0.3.0 stored no date.
        headers.entry(header::DATE).or_insert_with(|| fields::date(born_ms));
        let status = StatusCode::from_u16(status).ok()?;
        let body = bytes.slice_ref(rest);
        Some(Self { freshness: Freshness { born_ms, expires_ms }, variant, status, headers, body })
    }

    /// Returns the variant that a request needs, if it is not this one.
    pub(super) fn other_variant(&self, request: &HeaderMap) -> Option<[u8; 16]> {
        let needed = variant_of(request, &self.headers, without_optional_spaces);
        // Version 0.3.0 hashed the values as they were.
        let as_sent = || variant_of(request, &self.headers, |_, value| value.to_vec());
        needed.filter(|_| needed != self.variant && as_sent() != self.variant)
    }
}

impl Marker {
    pub(super) fn encode(self) -> Bytes {
        [UNSHARED, &self.written_ms.to_be_bytes()].concat().into()
    }

    /// Returns `None` for anything but a marker. One without a time counts as old.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let time = bytes.strip_prefix(UNSHARED)?.first_chunk();
        Some(Self { written_ms: time.map_or(0, |time| u64::from_be_bytes(*time)) })
    }
}
