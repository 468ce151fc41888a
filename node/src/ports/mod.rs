//! What clients connect to: the Redis port and the admin port, and the TLS and limits that they have in common.
//!
//! A port parses requests, calls the engine and writes replies. Peers never connect here; they use the transport.

#[cfg(feature = "admin")]
pub mod admin;
#[cfg(feature = "door")]
pub mod common;
#[cfg(feature = "redis")]
pub mod redis;
