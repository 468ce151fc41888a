//! The tables behind the caching features: namespaces, load leases, stale values and key tracking.
//!
//! They are plain state. The network side of each feature is in `services`.

pub(crate) mod crdt_actors;
pub(crate) mod estimates;
pub(crate) mod key_signals;
pub(crate) mod loads;
pub(crate) mod namespace;
pub(crate) mod near_copies;
pub(crate) mod rate_limits;
pub(crate) mod stale_values;
pub(crate) mod subscriptions;
pub(crate) mod tracked_keys;
pub(crate) mod update_turns;
pub(crate) mod waiters;
