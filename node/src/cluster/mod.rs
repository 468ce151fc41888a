//! Who is a member, and who owns a key. [`gossip`] finds the nodes and detects their failures, a majority fixes the
//! member list by [`agreement`], [`configuration`] follows that list, and [`placement`] derives the owners of each slot.
//! [`lock_group`] has the decisions of the Raft group behind locks.
//!
//! Nothing here opens a socket or reads a cached key. Messages, time and randomness are passed in, and decisions and
//! requests are returned.

pub(crate) mod agreement;
pub(crate) mod configuration;
pub(crate) mod gossip;
pub(crate) mod lock_group;
pub(crate) mod placement;
pub(crate) mod slot;
pub(crate) mod slot_runs;
pub(crate) mod slot_set;
