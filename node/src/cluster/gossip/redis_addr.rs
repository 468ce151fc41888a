//! The Redis address that a node advertises to its peers. A cluster-aware client asks one node for the
//! addresses of all nodes.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

/// The maximum length of a host name, in bytes.
const HOST_BYTES_LIMIT: usize = 253;

/// The address at which Redis clients reach a node: a host name or IP address, and a port. The text form is
/// `host:port`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RedisAddr {
    host: String,
    port: u16,
    /// Whether only clients on the node's own machine can reach the address.
    local: bool,
}

/// The error returned when parsing an invalid Redis address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not an address that clients can connect to: use one such as 10.0.0.1:6379 or \
     cache-1.example:6379"
)]
pub struct InvalidRedisAddr(String);

impl RedisAddr {
    /// Returns the address of a listener bound to `at`. A wildcard IP is replaced by `peers`, the IP at which
    /// peers reach the node.
    pub(crate) fn listening(at: SocketAddr, peers: IpAddr) -> Self {
        let ip = if at.ip().is_unspecified() { peers } else { at.ip() };
        Self { host: ip.to_string(), port: at.port(), local: ip.is_loopback() }
    }

    /// Returns the address of another port of the same host.
    pub(crate) fn with_port(&self, port: u16) -> Self {
        Self { port, ..self.clone() }
    }

    /// Returns the host name or IP address. An IPv6 address has no brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the port.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns whether only clients on the node's own machine can reach the address.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.local
    }

    /// Encodes the address for gossip.
    pub(crate) fn to_gossip(&self) -> String {
        if self.local { format!("{LOCAL}{self}") } else { self.to_string() }
    }

    /// Decodes an address from gossip. Returns `None` if it is invalid.
    pub(crate) fn from_gossip(text: &str) -> Option<Self> {
        let (local, text) = text.strip_prefix(LOCAL).map_or((false, text), |text| (true, text));
        text.parse().ok().map(|addr: Self| Self { local, ..addr })
    }
}

/// The prefix of a local address in gossip.
const LOCAL: &str = "local ";

impl fmt::Display for RedisAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port, .. } = self;
        f.pad(&if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
    }
}

impl FromStr for RedisAddr {
    type Err = InvalidRedisAddr;

    fn from_str(text: &str) -> Result<Self, InvalidRedisAddr> {
        let invalid = || InvalidRedisAddr(text.chars().take(HOST_BYTES_LIMIT).collect());
        let (host, port) = match text.parse::<SocketAddr>() {
            Ok(addr) if addr.ip().is_unspecified() => return Err(invalid()),
            Ok(addr) => (addr.ip().to_string(), addr.port()),
            Err(_) => {
                let (host, port) = text.rsplit_once(':').ok_or_else(invalid)?;
                // The host appears in lists that are separated by spaces and commas.
                let names = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
                if host.is_empty() || host.len() > HOST_BYTES_LIMIT || !host.bytes().all(names) {
                    return Err(invalid());
                }
                (host.to_owned(), port.parse().map_err(|_| invalid())?)
            }
        };
        if port == 0 { Err(invalid()) } else { Ok(Self { host, port, local: false }) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_listener_advertises_the_peer_ip() {
        let peers: IpAddr = "10.0.0.7".parse().expect("an address");
        let door = |at: &str| RedisAddr::listening(at.parse().expect("an address"), peers);
        assert_eq!(
            (door("0.0.0.0:6379").to_string().as_str(), door("0.0.0.0:6379").local),
            ("10.0.0.7:6379", false)
        );
        assert_eq!((door("[::]:6379").host(), door("10.1.1.1:6379").host()), ("10.0.0.7", "10.1.1.1"));
        assert!(door("127.0.0.1:6379").local && door("[::1]:6379").local);
    }

    #[test]
    fn valid_addresses_round_trip_and_invalid_ones_are_rejected() {
        let parsed = |text: &str| text.parse::<RedisAddr>().expect("an address");
        let local = RedisAddr::listening("[::1]:6379".parse().expect("an address"), [10, 0, 0, 1].into());
        for addr in [
            parsed("10.0.0.1:6379"),
            parsed("[2001:db8::1]:1"),
            parsed("cache-1.example:6379"),
            parsed("127.0.0.1:7001"),
            parsed(&format!("{}:1", "x".repeat(HOST_BYTES_LIMIT))),
            local,
        ] {
            assert_eq!(RedisAddr::from_gossip(&addr.to_gossip()), Some(addr));
        }
        let long = format!("{}:1", "x".repeat(HOST_BYTES_LIMIT + 1));
        for wrong in [
            "",
            "6379",
            ":6379",
            "host",
            "host:0",
            "host:x",
            "host:65536",
            "0.0.0.0:6379",
            "a b:1",
            "a\n:1",
            "::1:1",
            &long,
        ] {
            assert!(
                wrong.parse::<RedisAddr>().is_err() && RedisAddr::from_gossip(wrong).is_none(),
                "{wrong:?}"
            );
        }
    }
}
