//! Counters since the server started.

use std::sync::atomic::{AtomicU64, Ordering};

use serde::Serialize;

/// Counters of the Redis server. They are shared, and readable at any time.
#[derive(Debug, Default, Serialize)]
#[non_exhaustive]
pub struct RedisStats {
    /// Connections that were accepted.
    pub connections: AtomicU64,
    /// Connections that are open now.
    pub connections_open: AtomicU64,
    /// Commands that were answered, errors included.
    pub commands: AtomicU64,
    /// Connections that were closed because of a protocol error.
    pub protocol_errors: AtomicU64,
    /// Connections that were refused because too many were open.
    pub rejected_connections: AtomicU64,
    /// Requests and replies that were refused because the buffers of all clients took too much memory.
    pub refused_for_memory: AtomicU64,
    /// Attempts to authenticate with a wrong password.
    pub wrong_passwords: AtomicU64,
    /// Requests that were denied by the user's permissions.
    pub denied: AtomicU64,
    /// Connections whose TLS handshake failed.
    pub failed_handshakes: AtomicU64,
    /// The number of times that a connection was delayed by a rate limit.
    pub slowed: AtomicU64,
    /// Keys that were read and existed.
    pub keyspace_hits: AtomicU64,
    /// Keys that were read and did not exist.
    pub keyspace_misses: AtomicU64,
    /// Bytes that clients sent.
    pub input_bytes: AtomicU64,
    /// Bytes of replies.
    pub output_bytes: AtomicU64,
}

impl RedisStats {
    pub(crate) fn add(counter: &AtomicU64, count: u64) {
        counter.fetch_add(count, Ordering::Relaxed);
    }

    /// Counts a connection that was closed.
    pub(crate) fn count_closed(&self) {
        self.connections_open.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn read(counter: &AtomicU64) -> u64 {
        counter.load(Ordering::Relaxed)
    }
}
