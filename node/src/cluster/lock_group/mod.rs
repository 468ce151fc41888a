//! The decisions behind locks, elections, registers and strong keys, which one Raft group keeps.
//!
//! Nothing here does I/O or knows the Raft library. `protocols::locks` runs the group.

pub(crate) mod attendance;
pub(crate) mod client;
pub(crate) mod command;
mod error;
mod image;
mod machine;
mod prefixes;
pub(crate) mod recovery;
mod state;
mod status;
mod timers;
pub(crate) mod voters;

pub use error::LockError;
pub(crate) use image::Image;
pub(crate) use machine::Machine;
pub(crate) use prefixes::StrongPrefixes;
pub(crate) use state::{LeaseRange, Readings, STATE_BYTES_LIMIT, State, bucket_of};
pub use status::{ClaimInfo, LockInfo, LockList, LockStatus, LockTable, LockUsage};
pub(crate) use timers::with_margin;
