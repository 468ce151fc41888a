//! The operations that involve other nodes: fetches, consistency levels, forwarding and routing.

#[cfg(feature = "redis")]
pub(super) mod clients;
pub(super) mod consistency_levels;
pub(super) mod fetch;
#[cfg(feature = "redis")]
pub(super) mod for_peers;
pub(super) mod forwarding;
pub(super) mod receipts;
pub(super) mod replicas;
pub(super) mod routing;
pub(super) mod unseen;
