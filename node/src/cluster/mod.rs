//! A node's knowledge of the cluster: the members, the configuration that they agreed on, and the slots that
//! each member owns.
//!
//! Nothing here does I/O. Messages, time and randomness are passed in, and decisions and requests are
//! returned.

pub(crate) mod agreement;
pub(crate) mod configuration;
pub(crate) mod membership;
pub(crate) mod placement;
pub(crate) mod slot;
pub(crate) mod slot_runs;
pub(crate) mod slot_set;
