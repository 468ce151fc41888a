//! The operations that involve other nodes: fetches, consistency levels, forwarding and routing.

pub(super) mod consistency_levels;
pub(super) mod fetch;
pub(super) mod forwarding;
pub(super) mod inbound;
pub(super) mod receipts;
pub(super) mod replicas;
pub(super) mod routing;
