//! Access control for the admin port, by token and by the `Host` and `Origin` headers.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use arc_swap::ArcSwap;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::base::counters::Counter;
use crate::engine::Engine;
use crate::ports::common::{DoorTls, SecretDigest};

/// The tokens that the admin port accepts as `Authorization: Bearer TOKEN`. If there are none, the port
/// accepts one that it derives from the node's key. Clones share the tokens.
#[derive(Debug, Clone, Default)]
pub struct AdminTokens(Arc<ArcSwap<Vec<(SecretDigest, Right)>>>);

impl AdminTokens {
    /// Replaces the tokens, and ends the event streams of those that have lost their access. `changing` tokens have
    /// full access; `reading` tokens are read-only and cannot see cached values.
    pub fn set(&self, changing: &[impl AsRef<str>], reading: &[impl AsRef<str>]) {
        let changing = changing.iter().map(|token| (SecretDigest::of(token.as_ref()), Right::Change));
        let reading = reading.iter().map(|token| (SecretDigest::of(token.as_ref()), Right::Read));
        self.0.store(Arc::new(changing.chain(reading).collect()));
    }

    pub(super) fn has_any(&self) -> bool {
        !self.0.load().is_empty()
    }

    fn right_of(&self, given: SecretDigest) -> Option<Right> {
        self.0.load().iter().filter(|(token, _)| *token == given).map(|(_, right)| *right).max()
    }

    fn has_full_access(&self) -> bool {
        self.0.load().iter().any(|(_, right)| *right == Right::Change)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Right {
    /// Access to the health checks and the page's static files only.
    None,
    /// Also access to the metrics.
    Monitor,
    Read,
    /// Full access, including the cached values in conflict reports.
    Change,
}

#[derive(Debug, Default)]
pub(super) struct Access {
    pub(super) tokens: AdminTokens,
    /// The allowed host names, in addition to IP addresses and `localhost`.
    pub(super) hosts: Vec<String>,
    pub(super) is_on_loopback: bool,
    /// Whether an empty list of tokens refuses everyone, instead of no one.
    pub(super) needs_token: bool,
    /// Absent for routes in a service's own router, where the service knows its clients.
    pub(super) port: Option<PortRules>,
    pub(super) refused: Arc<Refusals>,
    pub(super) has_warned: AtomicBool,
}

/// What decides the rights of a client without a token, if no token is configured.
#[derive(Debug)]
pub(super) struct PortRules {
    pub(super) engine: Engine,
    pub(super) is_protected: bool,
    pub(super) tls: Option<DoorTls>,
}

impl PortRules {
    fn anonymous_right(&self, caller: Caller) -> Right {
        if self.tls.as_ref().is_some_and(DoorTls::checks_clients) {
            Right::Change
        } else if self.is_protected && caller == Caller::Remote {
            Right::Monitor
        } else if self.engine.services().clients.needs_secret() {
            Right::Read
        } else {
            Right::Change
        }
    }

    fn is_derived(&self, given: SecretDigest) -> bool {
        self.engine
            .services()
            .clients
            .derived_tokens
            .lock()
            .iter()
            .any(|token| SecretDigest::of(token) == given)
    }
}

/// Where a connection comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Caller {
    Loopback,
    Remote,
}

/// Counters of the admin port's refusals, by reason.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    pub(super) tokens: Counter,
    pub(super) hosts: Counter,
    pub(super) origins: Counter,
    pub(super) handshakes: Counter,
    pub(super) connections: Counter,
}

/// The access that a request was given, for responses that can outlast their token.
#[derive(Clone)]
pub(super) struct Grant {
    pub(super) right: Right,
    access: Arc<Access>,
    authorization: Option<HeaderValue>,
    caller: Caller,
}

impl Grant {
    /// Returns whether the current tokens would give the request less access.
    pub(super) fn is_revoked(&self) -> bool {
        let authorization = self.authorization.as_ref().and_then(|value| value.to_str().ok());
        self.access.right_of(authorization, self.caller) < self.right
    }
}

/// Middleware that attaches the caller's [`Right`] and [`Grant`] to a request, or refuses the request.
pub(super) async fn guard(State(access): State<Arc<Access>>, mut request: Request, next: Next) -> Response {
    let caller = request.extensions().get().map_or(Caller::Remote, |ConnectInfo::<Caller>(caller)| *caller);
    let checked = access.check(request.method(), request.uri().path(), request.headers(), caller);
    match checked {
        Ok(right) => {
            let authorization = request.headers().get(header::AUTHORIZATION).cloned();
            request.extensions_mut().insert(right);
            request.extensions_mut().insert(Grant { right, access, authorization, caller });
            next.run(request).await
        }
        Err((code @ StatusCode::UNAUTHORIZED, why)) => {
            (code, [(header::WWW_AUTHENTICATE, "Bearer")], why).into_response()
        }
        Err(refusal) => refusal.into_response(),
    }
}

impl Access {
    fn right_of(&self, authorization: Option<&str>, caller: Caller) -> Right {
        let given = authorization
            .and_then(|text| text.split_once(' '))
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
            .map(|(_, token)| SecretDigest::of(token.trim()));
        if let Some(right) = given.and_then(|given| self.tokens.right_of(given)) {
            return right;
        }
        match &self.port {
            Some(port)
                if !self.tokens.has_full_access() && given.is_some_and(|given| port.is_derived(given)) =>
            {
                Right::Change
            }
            _ if self.needs_token || self.tokens.has_any() => Right::None,
            Some(port) => port.anonymous_right(caller),
            None => Right::Change,
        }
    }

    fn check(
        &self,
        method: &Method,
        path: &str,
        headers: &HeaderMap,
        caller: Caller,
    ) -> Result<Right, (StatusCode, &'static str)> {
        let text = |name: HeaderName| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        let refuse = |counter: &Counter, code, why| {
            counter.add(1);
            Err((code, why))
        };
        let changes = !matches!(*method, Method::GET | Method::HEAD);
        let is_file = matches!(path, "/" | "/index.html" | "/page.css" | "/page.js");
        let is_strict = !self.hosts.is_empty() || is_file || path == "/api/v1/overview";
        // With DNS rebinding, a web page can point its own host name at this port and then read the
        // responses.
        if let Some(host) = text(header::HOST).filter(|host| !self.is_listed(host) && !is_local(host)) {
            let is_browser = text(header::USER_AGENT).is_some_and(|agent| agent.starts_with("Mozilla/"));
            if is_strict || self.is_on_loopback && is_browser {
                return refuse(
                    &self.refused.hosts,
                    StatusCode::FORBIDDEN,
                    "this host name is not allowed: use the node's IP address, or add the name to \
                     --admin-hosts\n",
                );
            }
            if !self.has_warned.swap(true, Relaxed) {
                tracing::warn!(
                    ?host,
                    "the admin port accepts any host name, which a web page can exploit: list your host \
                     names in --admin-hosts"
                );
            }
        }
        // Browsers send an `Origin` header, and command-line tools do not.
        if let Some(origin) =
            text(header::ORIGIN).map(|origin| origin.split_once("://").map_or(origin, |(_, host)| host))
        {
            let is_own = !changes && text(header::HOST).is_some_and(|host| host.eq_ignore_ascii_case(origin));
            if (changes || is_strict) && !is_own && !self.is_listed(origin) {
                return refuse(
                    &self.refused.origins,
                    StatusCode::FORBIDDEN,
                    "browser requests from this origin are not allowed: use `rumour`, or a client that sends \
                     no Origin header\n",
                );
            }
        }
        let needed = match path {
            _ if changes || matches!(path, "/api/v1/conflicts" | "/api/v1/inspect") => Right::Change,
            _ if is_file || ["/healthz", "/readyz", "/favicon.ico"].contains(&path) => Right::None,
            "/metrics" => Right::Monitor,
            _ => Right::Read,
        };
        match self.right_of(text(header::AUTHORIZATION), caller) {
            right if right >= needed => Ok(right),
            Right::Monitor => refuse(
                &self.refused.tokens,
                StatusCode::UNAUTHORIZED,
                "this node is in protected mode, so other machines need a token: run `rumour token` in the node's \
                 folder, and pass its output with --token-file or `Authorization: Bearer`. --protected-mode false \
                 opens the port to everyone\n",
            ),
            Right::Read if !self.tokens.has_any() => refuse(
                &self.refused.tokens,
                StatusCode::UNAUTHORIZED,
                "a token is required, because the Redis port needs a secret: run `rumour token` in the node's folder, \
                 and pass its output with --token-file or `Authorization: Bearer`\n",
            ),
            Right::None => refuse(
                &self.refused.tokens,
                StatusCode::UNAUTHORIZED,
                "a token is required: pass one of the node's tokens with --token-file or `Authorization: \
                 Bearer`\n",
            ),
            _ => refuse(
                &self.refused.tokens,
                StatusCode::FORBIDDEN,
                "this token is read-only: use one from the node's --admin-token-file\n",
            ),
        }
    }

    fn is_listed(&self, host: &str) -> bool {
        name_of(host).is_some_and(|name| {
            self.hosts.iter().any(|listed| name_of(listed.trim()).is_some_and(|listed| listed == name))
        })
    }
}

fn name_of(host: &str) -> Option<String> {
    // Origins include a scheme, and operators sometimes list host names with one.
    let host = host.split_once("://").map_or(host, |(_, host)| host.trim_end_matches('/'));
    Some(host.parse::<Authority>().ok()?.host().trim_end_matches('.').to_ascii_lowercase())
}

/// Returns whether a `Host` is an IP address or `localhost`, neither of which a web page can rebind.
fn is_local(host: &str) -> bool {
    let Some(name) = name_of(host) else { return false };
    let address = name.trim_start_matches('[').trim_end_matches(']');
    address.parse::<IpAddr>().is_ok() || name == "localhost" || name.ends_with(".localhost")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::testing::engine_at;

    #[test]
    fn rights_without_configured_tokens_follow_the_caller_and_the_redis_port() {
        use Caller::{Loopback, Remote};
        for (is_protected, has_password, caller, right) in [
            (true, false, Loopback, Right::Change),
            (true, false, Remote, Right::Monitor),
            (true, true, Loopback, Right::Read),
            (true, true, Remote, Right::Monitor),
            (false, false, Remote, Right::Change),
            (false, true, Remote, Right::Read),
        ] {
            let engine = engine_at(1, 1_000_000).engine();
            engine.services().clients.add_guard(move || has_password);
            *engine.services().clients.derived_tokens.lock() = vec!["derived".to_owned()];
            let access =
                Access { port: Some(PortRules { engine, is_protected, tls: None }), ..Access::default() };
            let rights =
                || [None, Some("Bearer wrong"), Some("Bearer derived")].map(|it| access.right_of(it, caller));
            assert_eq!(rights(), [right, right, Right::Change]);
            let is_served = |path| access.check(&Method::GET, path, &HeaderMap::new(), caller).is_ok();
            assert!(["/healthz", "/readyz", "/metrics"].into_iter().all(is_served));
            assert_eq!(is_served("/api/v1/conflicts"), right == Right::Change);
            access.tokens.set(&["chosen"], &[""; 0]);
            assert_eq!(rights(), [Right::None; 3]);
        }
    }

    #[test]
    fn only_addresses_and_localhost_are_local() {
        for host in
            ["localhost", "LocalHost:7480", "localhost.", "a.localhost:1", "127.0.0.1:7480", "[::1]:7480"]
        {
            assert!(is_local(host), "{host}");
        }
        for host in [
            "",
            "x",
            "example.com:7480",
            "localhost.example.com",
            "127.0.0.1.example.com",
            "notlocalhost",
            "a b",
        ] {
            assert!(!is_local(host), "{host}");
        }
    }
}
