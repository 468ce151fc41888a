//! Small building blocks: counters, text, the injected clock and randomness, and the order of locks.
//!
//! Nothing here knows the cluster or the store.

pub(crate) mod advice;
pub(crate) mod certificate;
pub mod consistency;
pub(crate) mod counters;
pub(crate) mod database;
pub(crate) mod env;
pub(crate) mod execution_lock;
pub(crate) mod fault_points;
pub(crate) mod glob;
pub(crate) mod keyspace_events;
#[cfg(feature = "scripts")]
pub(crate) mod kill_switch;
pub(crate) mod lite;
pub(crate) mod lock_order;
pub(crate) mod memory_plan;
#[cfg(feature = "objects")]
pub(crate) mod object_location;
pub(crate) mod operations;
pub(crate) mod partition;
pub(crate) mod prefix;
pub(crate) mod process;
pub(crate) mod reserved_keys;
pub(crate) mod route;
pub mod secrets;
pub(crate) mod shutdown;
pub(crate) mod slot_locks;
pub(crate) mod standstill;
pub(crate) mod text;
pub(crate) mod timeouts;
pub mod traces;
#[cfg(test)]
pub(crate) mod trials;
pub(crate) mod version;
pub(crate) mod worker;
