//! Replication progress: which writes each node is known to have.

pub(crate) mod confirmations;
pub(crate) mod coverage;
pub(crate) mod evictions;
pub(crate) mod log;
pub(crate) mod mark_queue;
pub(crate) mod marks;
pub(crate) mod merged_writes;
pub(crate) mod messages;
pub(crate) mod open_writes;
pub(crate) mod watermarks;
