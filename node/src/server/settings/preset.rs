//! Named groups of settings. Any setting that is given explicitly overrides its preset.

use std::net::SocketAddr;

use clap::ValueEnum;

/// The distance from a Redis port to its Sentinel port, as from 6379 to 26379.
const SENTINEL_OFFSET: u16 = 20_000;

/// A group of settings for one kind of application.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Preset {
    OneRedis,
}

impl Preset {
    /// Returns the keys and values that the preset sets, apart from the Sentinel address.
    pub(super) fn settings(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::OneRedis => &[
                ("route", "all"),
                ("replicas", "all"),
                ("partition", "majority"),
                ("eviction", "noeviction"),
                ("redis_clients", "cluster"),
            ],
        }
    }

    /// Returns the Sentinel address for a Redis address, or `None` if the port would be too high. It follows the
    /// Redis address, so that it is no more exposed, and nodes on one host get different ports.
    pub(super) fn sentinel(self, mut redis: SocketAddr) -> Option<SocketAddr> {
        match (self, redis.port()) {
            (Self::OneRedis, 0) => {}
            (Self::OneRedis, port) => redis.set_port(port.checked_add(SENTINEL_OFFSET)?),
        }
        Some(redis)
    }
}
