//! Settings of the Redis server.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};

use crate::cluster::membership::RedisAddr;
use crate::door::SecretDigest;

/// Settings of the Redis door.
#[derive(Debug, Clone)]
pub struct RedisConfig {
    /// Where to listen, TCP. Port 0 takes any free one. Without [TLS](super::RedisDoor::encrypted), keep it on loopback or on a
    /// network of your own.
    pub addr: SocketAddr,
    /// Where clients reach this node, if that is not where it listens: cluster-aware clients learn it from any node.
    /// `None`: where it listens or, if that is every address of the machine, at the address that other members use.
    pub advertise: Option<RedisAddr>,
    /// The password that clients must give by `AUTH` or `HELLO`. `None`: everybody who can connect is served.
    pub password: Option<Password>,
    /// Connections that may be open at a time. Further ones get an error and are closed. One address may have nine tenths of them.
    pub max_clients: usize,
}

impl Default for RedisConfig {
    /// Port 6379 on loopback, no password, 10000 connections.
    fn default() -> Self {
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, 6379));
        Self { addr, advertise: None, password: None, max_clients: 10_000 }
    }
}

/// A password that is not shown in logs. The time of a comparison does not depend on where a candidate differs.
#[derive(Clone)]
pub struct Password(Vec<SecretDigest>);

impl Password {
    /// A password as its owner has written it.
    #[must_use]
    pub fn new(password: impl AsRef<[u8]>) -> Self {
        Self(vec![SecretDigest::of(password)])
    }

    /// Accepts another form of the password as well, where clients may give either.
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

/// What the process logs, for `CONFIG GET loglevel` and `CONFIG SET loglevel`.
pub trait LogFilter: fmt::Debug + Send + Sync + 'static {
    /// The filter as text, such as `info` or `rumour=debug`.
    fn get(&self) -> String;

    /// Replaces it.
    ///
    /// # Errors
    /// What is wrong with the text; the filter stays then.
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
    fn only_the_very_password_passes_and_debug_hides_it() {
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
