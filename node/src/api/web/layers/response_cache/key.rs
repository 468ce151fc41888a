//! The keys and tags of a request's URL. `docs/internals/stored-formats.md` specifies them.
//!
//! The path and query are taken as they are: a router tells `/a` from `/%61`, so they must not share a response.

use axum::extract::OriginalUri;
use axum::http::request::Parts;
use axum::http::uri::Scheme;
use axum::http::{HeaderMap, HeaderValue, Uri, header};
use bytes::Bytes;

use super::fields::{list, number};

/// The URL of a request.
pub(super) struct Target {
    uri: Uri,
    host: Option<HeaderValue>,
}

impl Target {
    pub(super) fn of(request: &Parts) -> Self {
        // A nested router sees only the end of the path.
        let uri = request.extensions.get().map_or(&request.uri, |OriginalUri(uri)| uri).clone();
        Self { uri, host: request.headers.get(header::HOST).cloned() }
    }

    /// Returns the key of the URL. A path has no spaces and a header no zero bytes, so no choice of headers gives
    /// the key of another URL.
    pub(super) fn key(&self, prefix: &str, request: &HeaderMap) -> Bytes {
        let scheme = self.uri.scheme().filter(|scheme| **scheme != Scheme::HTTP);
        let default_port = if scheme == Some(&Scheme::HTTPS) { 443 } else { 80 };
        let mut key = self.name(prefix, &path_of(&self.uri), |host| normalised(host, &[default_port]));
        let mut add = |name: &[u8], value: &[u8]| {
            key.extend([b"\0", name, value].concat().to_ascii_lowercase());
        };
        if let Some(scheme) = scheme {
            add(b"scheme=", scheme.as_str().as_bytes());
        }
        // Behind a proxy, these are parts of the URL that the client asked for.
        for name in ["x-forwarded-proto:", "x-forwarded-host:", "x-forwarded-port:"] {
            request
                .get_all(name.trim_end_matches(':'))
                .iter()
                .for_each(|it| add(name.as_bytes(), it.as_bytes()));
        }
        for pair in list(request, header::FORWARDED).flat_map(|hop| hop.split(|byte| *byte == b';')) {
            let pair = pair.trim_ascii().to_ascii_lowercase();
            if pair.starts_with(b"proto=") || pair.starts_with(b"host=") {
                add(b"forwarded:", &pair);
            }
        }
        key.into()
    }

    /// Returns the tag of all responses for the URL. It omits the scheme, which only some requests state.
    pub(super) fn tag(&self, prefix: &str) -> Vec<u8> {
        self.name(prefix, &path_of(&self.uri), without_scheme)
    }

    /// Returns the tags to purge after an unsafe request has succeeded with these headers.
    pub(super) fn tags_changed_by(&self, prefix: &str, response: &HeaderMap) -> Vec<Vec<u8>> {
        let references = [header::LOCATION, header::CONTENT_LOCATION].map(|name| response.get(name));
        let paths = references.into_iter().flatten().filter_map(|it| self.resolve(it.to_str().ok()?));
        let mut tags = Vec::from_iter(paths.map(|path| self.name(prefix, &path, without_scheme)));
        // A response that 0.3.0 stored is tagged with the host as the client wrote it.
        tags.extend([self.tag(prefix), self.name(prefix, &path_of(&self.uri), <[u8]>::to_vec)]);
        tags.sort_unstable();
        tags.dedup();
        tags
    }

    /// Returns the host in the URI and the one in the header. Either may be empty.
    fn hosts(&self) -> [&[u8]; 2] {
        let authority = self.uri.authority().map_or("", |authority| authority.as_str());
        [authority.as_bytes(), self.host.as_ref().map_or(&[], HeaderValue::as_bytes)]
    }

    fn name(&self, prefix: &str, path: &str, spell: impl Fn(&[u8]) -> Vec<u8>) -> Vec<u8> {
        let [authority, header] = self.hosts().map(spell);
        // A handler may use either host, so both count if they differ.
        let hosts = if authority.is_empty() || header.is_empty() || authority == header {
            authority.max(header)
        } else {
            [authority, header].join(&b'\r')
        };
        [prefix.as_bytes(), path.as_bytes(), b" ", &hosts].concat()
    }

    /// Returns the path and query that a reference leads to, unless it leads to another host.
    fn resolve(&self, reference: &str) -> Option<String> {
        let reference = reference.split('#').next().filter(|reference| !reference.is_empty())?;
        let absolute = if reference.starts_with("//") { &format!("http:{reference}") } else { reference };
        if let Some(uri) = absolute.parse::<Uri>().ok().filter(|uri| uri.scheme().is_some()) {
            let host = without_scheme(uri.authority()?.as_str().as_bytes());
            return self.hosts().map(without_scheme).contains(&host).then(|| path_of(&uri));
        }
        let (path, query) = reference.split_at(reference.find('?').unwrap_or(reference.len()));
        let joined = match path {
            "" => self.uri.path().to_owned(),
            _ if path.starts_with('/') => path.to_owned(),
            _ => format!("{}/{path}", self.uri.path().rsplit_once('/')?.0),
        };
        Some(without_dot_segments(&joined) + query)
    }
}

/// Returns the key of a further variant of the response at `url`.
pub(super) fn key_of_variant(url: &[u8], variant: [u8; 16]) -> Bytes {
    [url, b"\n", hex::encode(variant).as_bytes()].concat().into()
}

fn path_of(uri: &Uri) -> String {
    uri.query().map_or_else(|| uri.path().to_owned(), |query| format!("{}?{query}", uri.path()))
}

fn without_dot_segments(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => _ = segments.pop(),
            _ => segments.push(segment),
        }
    }
    segments.extend((path.ends_with("/.") || path.ends_with("/..")).then_some(""));
    format!("/{}", segments.join("/"))
}

/// Normalises a host so that it is the same for HTTP and HTTPS.
fn without_scheme(host: &[u8]) -> Vec<u8> {
    normalised(host, &[80, 443])
}

/// Returns a host in lower case, and without its port if that is empty or a default.
fn normalised(host: &[u8], default_ports: &[u64]) -> Vec<u8> {
    let is_default =
        |port: &[u8]| port.is_empty() || number(port).is_some_and(|port| default_ports.contains(&port));
    // An IPv6 address has colons between its brackets.
    let from = host.iter().position(|byte| *byte == b']').unwrap_or(0);
    let colon =
        (from..host.len()).find(|at| host[*at] == b':').filter(|colon| is_default(&host[colon + 1..]));
    host[..colon.unwrap_or(host.len())].to_ascii_lowercase()
}
