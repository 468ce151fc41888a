//! Reads of the local replica.

pub(super) mod keyspace;
#[cfg(feature = "redis")]
pub(super) mod tracking;
