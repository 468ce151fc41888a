//! Settings of the Redis server.

mod limits;

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::str::FromStr;

use crate::cluster::gossip::RedisAddr;
use crate::ports::common::SecretDigest;
pub(crate) use limits::parse_size;
pub use limits::{InvalidBufferLimit, OutputBufferLimit, ScriptLimits};

/// Settings of the Redis port.
#[derive(Debug, Clone)]
pub struct RedisConfig {
    /// The TCP address to listen on. Port 0 selects any free port. Without
    /// [TLS](super::RedisDoor::encrypted), use a loopback address or a private network.
    pub addr: SocketAddr,
    /// The address at which clients reach this node, if it differs from the listen address. Cluster-aware
    /// clients learn it from any node. `None` advertises the listen address or, if that is a wildcard, the IP
    /// address that other members use.
    pub advertise: Option<RedisAddr>,
    /// The password that clients must send with `AUTH` or `HELLO`. With `None`, only clients on loopback
    /// are served, unless [protected mode](super::RedisDoor::protected_mode) is off.
    pub password: Option<Password>,
    /// The maximum number of open connections. Further connections receive an error and are closed. One IP
    /// address may use at most nine tenths of them.
    pub max_clients: usize,
}

impl Default for RedisConfig {
    /// Port 6379 on loopback, no password, 10000 connections.
    fn default() -> Self {
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, 6379));
        Self { addr, advertise: None, password: None, max_clients: 10_000 }
    }
}

/// The name by which Sentinel clients ask for the cluster. The default is `mymaster`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MasterName(String);

/// The error for a text that cannot be a [`MasterName`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the master's name must have 1 to 256 printable ASCII characters, without spaces or commas")]
pub struct InvalidMasterName;

impl MasterName {
    /// Returns the name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Default for MasterName {
    fn default() -> Self {
        Self("mymaster".to_owned())
    }
}

impl fmt::Display for MasterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl FromStr for MasterName {
    type Err = InvalidMasterName;

    fn from_str(name: &str) -> Result<Self, InvalidMasterName> {
        // Messages separate their fields with spaces, and `INFO` with commas.
        let is_plain = name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',');
        (is_plain && (1..=256).contains(&name.len())).then(|| Self(name.to_owned())).ok_or(InvalidMasterName)
    }
}

/// A password that is hidden in logs. Comparisons take the same time wherever a candidate differs.
#[derive(Clone)]
pub struct Password(Vec<SecretDigest>);

impl Password {
    /// Creates a password from its plain text.
    #[must_use]
    pub fn new(password: impl AsRef<[u8]>) -> Self {
        Self(vec![SecretDigest::of(password)])
    }

    /// Also accepts a second form of the password, so that clients may send either.
    #[must_use]
    pub fn or(mut self, password: impl AsRef<[u8]>) -> Self {
        self.0.truncate(1);
        self.0.push(SecretDigest::of(password));
        self.0.dedup();
        self
    }

    pub(super) fn digests(&self) -> &[SecretDigest] {
        &self.0
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(..)")
    }
}

/// The log filter of the process, for `CONFIG GET loglevel` and `CONFIG SET loglevel`.
pub trait LogFilter: fmt::Debug + Send + Sync + 'static {
    /// Returns the filter as text, such as `info` or `rumour=debug`.
    fn get(&self) -> String;

    /// Replaces the filter.
    ///
    /// # Errors
    /// Returns a description of the problem if `filter` is invalid. The current filter is kept.
    fn set(&self, filter: &str) -> Result<(), String>;
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Password {
        fn is(&self, candidate: &[u8]) -> bool {
            self.digests().contains(&SecretDigest::of(candidate))
        }
    }

    #[test]
    fn master_name_must_fit_into_a_message() {
        assert_eq!(
            "cache-1.eu".parse::<MasterName>().map(|name| name.to_string()),
            Ok("cache-1.eu".to_owned())
        );
        for wrong in ["", "my master", "a,b", "a\r\n", "é", &"x".repeat(257)] {
            assert_eq!(wrong.parse::<MasterName>(), Err(InvalidMasterName), "{wrong}");
        }
    }

    #[test]
    fn only_exact_password_matches_and_debug_hides_it() {
        let password = Password::new("open sesame");
        assert!(password.is(b"open sesame"));
        for wrong in ["", "open sesam", "open sesame ", "Open sesame"] {
            assert!(!password.is(wrong.as_bytes()), "{wrong}");
        }
        assert!(!format!("{password:?}").contains("sesame"));
        let either = password.or("'open sesame'");
        assert!(either.is(b"open sesame") && either.is(b"'open sesame'") && !either.is(b"'open sesame"));
    }
}
