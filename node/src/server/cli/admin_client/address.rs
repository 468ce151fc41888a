//! Parsing of server addresses as users write them.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, UdpSocket};

use axum::http::Uri;

/// A server address, parsed from a URL, `host:port`, a host or a port. `Display` omits the user and password.
pub(in crate::cli) struct Address {
    /// `None` if the address has no scheme.
    pub(super) tls: Option<bool>,
    /// `user:password@`, or empty.
    login: String,
    pub(super) host: String,
    port: Option<u16>,
    path: String,
}

impl Address {
    /// `default_port` applies only without a scheme: a URL has the default port of its scheme.
    pub(in crate::cli) fn parse(text: &str, default_port: u16) -> Option<Self> {
        let (tls, rest) = match text.trim().split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (Some(false), rest.to_owned()),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (Some(true), rest.to_owned()),
            Some(_) => return None,
            None => (None, with_host(text.trim())),
        };
        let uri: Uri = format!("http://{rest}").parse().ok()?;
        let authority = uri.authority()?.as_str();
        let host = uri.host().filter(|host| !host.is_empty())?;
        let (login, host_and_port) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
        // `Uri` treats an invalid port as none, which would send the request to the default port.
        let port = match host_and_port.strip_prefix(host)? {
            "" => tls.is_none().then_some(default_port),
            port => Some(port.strip_prefix(':')?.parse().ok()?),
        };
        uri.query().is_none().then(|| Self {
            tls,
            login: login.to_owned(),
            host: connectable(host).to_owned(),
            port,
            path: uri.path().trim_end_matches('/').to_owned(),
        })
    }

    /// Returns the URL, including the user and password, without a trailing slash.
    pub(in crate::cli) fn url(&self) -> String {
        self.to_string().replacen("://", &format!("://{}", self.login), 1)
    }

    /// Returns `host:port`, or `None` if the address has a scheme, login or path.
    pub(in crate::cli) fn socket(&self) -> Option<String> {
        let port =
            self.port.filter(|_| self.tls.is_none() && self.login.is_empty() && self.path.is_empty())?;
        Some(format!("{}:{port}", self.host))
    }

    pub(super) fn has_login(&self) -> bool {
        !self.login.is_empty()
    }

    pub(in crate::cli) fn is_on_loopback(&self) -> bool {
        is_loopback(&self.host)
    }

    pub(in crate::cli) fn is_same_socket(&self, other: &Self) -> bool {
        self.port == other.port
            && (self.host == other.host || self.host == "localhost" && is_loopback(&other.host))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls == Some(true) { "https" } else { "http" };
        let port = self.port.map_or_default(|port| format!(":{port}"));
        write!(f, "{scheme}://{}{port}{}", self.host, self.path)
    }
}

/// Adds the loopback host to a bare port, and brackets to a bare IPv6 address.
fn with_host(text: &str) -> String {
    let port = text.strip_prefix(':').unwrap_or(text);
    if text.parse::<Ipv6Addr>().is_ok() {
        format!("[{text}]")
    } else if port.bytes().all(|byte| byte.is_ascii_digit()) {
        format!("127.0.0.1:{port}")
    } else {
        text.to_owned()
    }
}

/// Replaces an unspecified address, which only a listener can use, with loopback.
fn connectable(host: &str) -> &str {
    match ip(host).filter(IpAddr::is_unspecified) {
        // Containers often lack `::1`. A listener on `::` then still accepts IPv4.
        Some(IpAddr::V6(_)) if UdpSocket::bind("[::1]:0").is_ok() => "[::1]",
        Some(_) => "127.0.0.1",
        None => host,
    }
}

pub(super) fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || ip(host).is_some_and(|ip| ip.to_canonical().is_loopback())
}

fn ip(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_becomes_a_url() {
        for (text, url) in [
            ("cache-1", "http://cache-1:7480"),
            (" 10.0.0.1 ", "http://10.0.0.1:7480"),
            ("cache-1:80", "http://cache-1:80"),
            ("7481", "http://127.0.0.1:7481"),
            ("::1", "http://[::1]:7480"),
            ("[fd00::1]", "http://[fd00::1]:7480"),
            ("[fd00::1]:7481", "http://[fd00::1]:7481"),
            ("http://0.0.0.0:7481/", "http://127.0.0.1:7481"),
            ("https://u:p=w@proxy/cache/", "https://u:p=w@proxy/cache"),
        ] {
            let address = Address::parse(text, 7480).unwrap();
            assert_eq!((address.url(), address.to_string()), (url.to_owned(), url.replace("u:p=w@", "")));
        }
        for wrong in ["", ":", "70000", "a b", "a:b", "[::1", "[::1]x", "http://", "http://:1", "redis://a"] {
            assert!(Address::parse(wrong, 7480).is_none(), "{wrong}");
        }
    }
}
