//! What one node holds. [`store`] has the keys, [`outbox`] the writes that peers have yet to receive, and [`progress`]
//! which writes each node is known to have. Features keep their tables beside these, and [`state`] joins all of them.
//! Settings and errors are here because all folders above use them.
//!
//! Nothing here waits for a peer. The rules by which entries merge are in the crate `rumour_crdt`.

pub(crate) mod clock;
pub mod config;
pub(crate) mod consumer_groups;
pub(crate) mod crdt_actors;
pub mod error;
pub(crate) mod hyperloglog_estimates;
pub(crate) mod key_signals;
pub(crate) mod loads;
pub(crate) mod namespace;
pub(crate) mod outbox;
pub(crate) mod progress;
pub(crate) mod rate_limits;
pub(crate) mod report;
pub mod snapshot;
pub mod source;
pub(crate) mod state;
pub(crate) mod store;
pub(crate) mod tracking;
pub(crate) mod update_turns;
pub(crate) mod waiters;

pub(crate) use state::{ChangeCause, LATEST, NEW_OWNER_GRACE, Replica, ReplicaSettings, Rollback};
pub use state::{Condition, SetExpiry, SetOptions, Ttl, Version, View};
