//! Finds the address of a client behind reverse proxies.

use std::net::{IpAddr, SocketAddr};

use axum::extract::ConnectInfo;
use axum::http::request::Parts;
use axum::http::{HeaderName, header};
use ipnet::IpNet;

/// The reverse proxies in front of a service. Requires the feature `tower`.
///
/// A client can put any addresses into `X-Forwarded-For`, and each proxy appends the one that it saw. The header is
/// therefore read from its end, and only for as long as the sender of an item is one of these proxies. By default,
/// none is trusted.
///
/// ```
/// # fn example(limiter: rumour::rate_limit::RateLimiter) -> Result<(), rumour::layers::InvalidNetwork> {
/// use rumour::layers::{RateLimitLayer, TrustedProxies};
///
/// let proxies = TrustedProxies::new(["10.0.0.0/8", "::1"])?;
/// let app: axum::Router = axum::Router::new().layer(RateLimitLayer::per_address_behind(limiter, proxies));
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct TrustedProxies {
    networks: Vec<IpNet>,
    header: HeaderName,
}

/// The error of [`TrustedProxies::new`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a trusted proxy must be an IP address, or a network such as 10.0.0.0/8, not {0:?}")]
pub struct InvalidNetwork(String);

impl Default for TrustedProxies {
    fn default() -> Self {
        Self { networks: Vec::new(), header: HeaderName::from_static("x-forwarded-for") }
    }
}

impl TrustedProxies {
    /// Trusts the proxies at these addresses, or in these networks. No client may have such an address.
    ///
    /// # Errors
    /// [`InvalidNetwork`] for the first item that is neither.
    pub fn new(networks: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, InvalidNetwork> {
        let parse = |text: &str| {
            let address = || text.parse::<IpAddr>().map(|address| address.to_canonical().into());
            text.parse::<IpNet>().or_else(|_| address()).map_err(|_| InvalidNetwork(text.to_owned()))
        };
        let networks = networks.into_iter().map(|text| parse(text.as_ref())).collect::<Result<_, _>>()?;
        Ok(Self { networks, ..Self::default() })
    }

    /// Reads this header instead of `X-Forwarded-For`, such as `Forwarded` or `X-Real-IP`. The proxies must set it or
    /// append to it, because a header that they only pass on is the client's own.
    #[must_use]
    pub fn header(self, name: HeaderName) -> Self {
        Self { header: name, ..self }
    }

    /// Returns the nearest sender of a request that is not a trusted proxy. If a proxy reports no valid address, it
    /// counts as the client itself.
    ///
    /// Returns `None` unless the router is served with `into_make_service_with_connect_info::<SocketAddr>()`.
    #[must_use]
    pub fn client_address(&self, request: &Parts) -> Option<IpAddr> {
        let ConnectInfo(peer) = request.extensions.get::<ConnectInfo<SocketAddr>>()?;
        let lines = request.headers.get_all(&self.header).into_iter().rev();
        let mut hops = lines.flat_map(|line| rsplit_outside_quotes(line.as_bytes(), b','));
        let mut sender = peer.ip().to_canonical();
        while self.networks.iter().any(|network| network.contains(&sender))
            && let Some(before) = hops.next().and_then(|hop| self.parse_hop(hop))
        {
            sender = before.to_canonical();
        }
        Some(sender)
    }

    fn parse_hop(&self, hop: &[u8]) -> Option<IpAddr> {
        let mut text = str::from_utf8(hop).ok()?.trim();
        if self.header == header::FORWARDED {
            // After an escaped quote, the splitting may have taken a part of a quoted value for a parameter.
            if hop.contains(&b'\\') {
                return None;
            }
            let mut pairs = rsplit_outside_quotes(hop, b';')
                .filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='));
            text = pairs.find(|(name, _)| name.eq_ignore_ascii_case("for"))?.1.trim_matches('"');
        }
        let with_port = text.parse::<SocketAddr>().map(|address| address.ip());
        with_port.or_else(|_| text.trim_matches(['[', ']']).parse()).ok()
    }
}

/// Splits a header from its end. A quoted value stays whole, because a proxy may copy it from the client's `Host`.
/// The crates that parse `Forwarded` also split at a quoted comma, so a client could forge its address.
fn rsplit_outside_quotes(text: &[u8], separator: u8) -> impl Iterator<Item = &[u8]> {
    let mut is_quoted = false;
    text.rsplit(move |byte| {
        is_quoted ^= *byte == b'"';
        !is_quoted && *byte == separator
    })
}
